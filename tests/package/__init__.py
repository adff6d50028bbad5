"""Tests of the installed package: public names, types, extras, plugins and compiled modules."""
