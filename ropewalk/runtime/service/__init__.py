"""What a service is: its definition, extensions and operations, and the handles through which it is called."""
