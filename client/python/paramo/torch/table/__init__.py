"""Tables, the modules that hold them, and the conversion of embeddings."""
