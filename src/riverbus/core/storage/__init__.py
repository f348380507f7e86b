"""Keeps memory and disk within their budgets: retention, sweeps, and the space of the log."""
