# Written by a model after the rules for causes.
setup: python late_watermark.py setup
processes:
  copier: python late_watermark.py run "$@"
command: python late_watermark.py order
explore: {faults: race}
check: python late_watermark.py check
