"""Waking a member that sleeps, by Web Push (docs/advanced/waking.md)."""
