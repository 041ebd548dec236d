setup: python broken_download.py setup
command: python broken_download.py run "$@"
check: python broken_download.py check
