"""Implements the parts of Redis's serialization format (RDB) that DUMP and FUNCTION DUMP payloads use."""
