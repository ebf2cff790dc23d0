"""Periodic tasks.

`timing` computes due times, `schedule` holds what the application has declared, and `scheduler` turns each due time
into a job. The state that members share is in `store.schedule_table`.
"""
