"""Tests of this folder. `scenarios/reach/run check` runs them."""
