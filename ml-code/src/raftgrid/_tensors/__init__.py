"""Converts between the parameters of a script and safetensors files."""
