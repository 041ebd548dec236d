"""Create the tables and the coupons that the applications of this folder share."""

import os

import psycopg

with psycopg.connect(os.environ["DATABASE_URL"]) as connection:
    connection.execute("create table coupons (code text primary key, used bool default false)")
    connection.execute("create table credits (id serial primary key, code text)")
    connection.execute("insert into coupons values ('spring'), ('summer')")
