"""Keeps writers out of the history archive, from creating `locked` until `got` exists."""
import os
import sqlite3
import time

archive = sqlite3.connect("../data/history/1/archive.db", isolation_level=None)
archive.execute("BEGIN IMMEDIATE")
open("locked", "w").close()
deadline = time.monotonic() + 60
while not os.path.exists("got") and time.monotonic() < deadline:
    time.sleep(0.02)
