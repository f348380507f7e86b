"""Keeps memory and disk usage within their limits, through retention, sweeps and reclaiming log space."""
