"""Compares the Rust API with that of the last release. CONTRIBUTING.md, "The Rust API", has the rules."""
