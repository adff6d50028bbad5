"""The commands that manage background work: jobs, schedules, workflows, readers of events and dead letters."""
