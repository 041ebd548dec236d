"""`tenfold bench explore`: how many bugs `chaos explore` finds, and how many false alarms it raises."""
