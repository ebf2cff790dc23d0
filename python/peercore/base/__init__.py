"""What every component uses: back-off, the wait queue, atomic files, logging, fork hooks, the bridge to asyncio."""
