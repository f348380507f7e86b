"""Shares the event loop fairly, through timers, long tasks that run in steps, and reads that wait for the disk."""
