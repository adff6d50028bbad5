"""One view of a user's classes: the forms of their types, and their validators and serializers, taken apart."""
