setup: python first_page.py setup
command: python first_page.py run "$@"
check: python first_page.py check
