"""Backup, restore, and recovery from the loss of a majority. docs/internals/backup.md explains the design.

- `commands`: `tenfold backup`, `tenfold restore` and `tenfold recover`.
- `file_format`: the backup file.
- `create`, `freeze`, `frozen_copy`, `chunk_files`, `stalls`: copy a running cluster into such a file.
- `inventory`, `contents`: which objects such a file lacks.
- `restore`, `seed`, `installation`: build the folders of a new cluster from such a file, and move them into place.
- `recover`, `survivors`: write such a file from the folders of the surviving nodes, and restore it in place.
- `comparison`: which of the surviving copies differ in their data.
- `host_survey`, `host_recovery`: the same on one surviving host of `tenfold serve`.
- `object_view`, `survey_view`: how the commands report what is lost.
- `own_files`: the part of a service that replicates its own files, in all three.

This code runs in the command's process, not in a node's. It is in this package because it reads and writes the files of
nodes.
"""
