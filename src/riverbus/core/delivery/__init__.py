"""Message delivery, independent of any command: fan-out, catch-up for slow subscribers, and blocked readers."""
