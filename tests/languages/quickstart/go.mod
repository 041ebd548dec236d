module quickstart

go 1.27.0
