"""Links between gateways and their homes."""
