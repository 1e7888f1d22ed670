"""The inside of `Job` and `Step`, and their two backends: workerd, and a job in this process."""
