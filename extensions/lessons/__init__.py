"""`tenfold learn`: short lessons that show a concept on a temporary cluster, and then break it.

lessons/*.yaml  the lessons: text, shell commands and what their output must show
lesson.py       the format of those files
catalog.py      all lessons in order, and the programs that they need
runner.py       runs a lesson's steps and prints them
shell.py        the shell and the temporary directory of one run
cleanup.py      the process that removes them afterwards
"""
