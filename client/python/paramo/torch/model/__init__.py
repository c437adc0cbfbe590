"""A model as one object in the cluster; see docs/formats/model_manifest.md."""
