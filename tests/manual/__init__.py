"""The manual's examples run, and its facts and figures are those of the code."""
