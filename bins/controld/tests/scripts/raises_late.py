"""Raises after the last round."""

import line

line.main()
raise ValueError("the report has no folder")
