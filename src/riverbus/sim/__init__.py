"""The deterministic simulator, which runs the production core, codecs and Rust extension in virtual time.

Each run is derived from a single seed. docs/develop/simulator.md describes the simulator and defines the rule numbers,
such as C1, with which the checkers label violations.
"""
