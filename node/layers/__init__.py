"""What the shards' databases hold: a module a layer, which defines `Layer` (node/sql/layer.py says what it must do). The folder
listing is the list.
"""
