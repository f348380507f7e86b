"""Redis' serialization format (RDB), as far as the payloads of DUMP and FUNCTION DUMP use it."""
