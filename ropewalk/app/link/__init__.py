"""PostgreSQL's side of the link to a team's database. Begin with `relay`; `app.following` is the app's side."""
