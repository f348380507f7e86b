"""Shares the event loop: timers, long work in steps, and reads that wait for the disk."""
