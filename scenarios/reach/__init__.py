"""Measures what a campaign of the simulator reaches. See README.md."""
