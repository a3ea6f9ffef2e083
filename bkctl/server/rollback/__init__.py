"""What a bookie does about a metadata store that can go back in time, which `server.store_guard` detects."""
