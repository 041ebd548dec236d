"""A photo service: presigned uploads, thumbnail workers and a CDN."""
