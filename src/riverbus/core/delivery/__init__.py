"""Decides who gets which message: fan-out, subscribers that lag, and readers that wait. It knows no command."""
