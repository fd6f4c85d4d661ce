"""Checks of the images and packages that a release publishes."""
