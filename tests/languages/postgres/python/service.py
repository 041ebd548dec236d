"""Stores each order through the default pool of psycopg."""

import os

import psycopg
from flask import Flask, request
from psycopg_pool import ConnectionPool

app = Flask(__name__)
pool = ConnectionPool(os.environ["DATABASE_URL"], open=True)


@app.post("/orders/<_order>")
def place(_order):
    try:
        with pool.connection() as connection:
            connection.execute("insert into orders values (%s)", [request.path])
    except psycopg.Error as error:
        return str(error), 500
    return "", 201
