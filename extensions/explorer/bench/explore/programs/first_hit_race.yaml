command: python first_hit_race.py run "$@"
check: python first_hit_race.py check
