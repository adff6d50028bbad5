"""The commands that copy, check and change stored data: `backup`, `restore`, `export`, `split` and others."""
