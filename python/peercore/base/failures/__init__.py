"""What a failed send shows: whether its message may be sent again, and whether its recipient is broken."""
