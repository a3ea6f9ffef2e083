"""Bookies that run as pods in a private network, and move between its addresses."""
