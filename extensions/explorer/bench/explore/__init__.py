"""`tenfold bench explore`: how many bugs `chaos explore` finds, and how many false alarms it raises.

It explores a naive and a corrected version of each program, and also counts the plans that each bug needs. The rules of
the search were developed with these programs, so other programs get a lower rate. Two pairs need a JDK with Maven, and
Go. The report names a pair that it cannot build, and leaves it out.
"""
