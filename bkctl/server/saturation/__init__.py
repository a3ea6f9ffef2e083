"""Diagnoses what a bookie's requests are waiting for."""
