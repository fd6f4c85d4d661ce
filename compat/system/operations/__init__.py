"""Procedures and incidents of operators."""
