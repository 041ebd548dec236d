"""Notes in four stores, where an edit brings a deleted note back, and orders whose double click sends twice."""

import os
import time

import boto3
import celery
import fastapi
import flask
import httpx
import pymongo
import redis
import requests
import rq
from bson import ObjectId
from django.core.mail import send_mail

wsgi, asgi = flask.Flask("notes"), fastapi.FastAPI()
keys = redis.Redis.from_url(os.environ["REDIS_URL"])
documents = pymongo.MongoClient(os.environ["MONGODB_URI"]).app.notes
dynamodb, s3 = boto3.client("dynamodb"), boto3.client("s3")
tasks = celery.Celery(broker="memory://")


@wsgi.route("/redis/<note>", methods=["POST", "DELETE"])
def in_redis(note):
    if flask.request.method == "DELETE":
        return "", 200 if keys.delete(f"note:{note}") else 404
    if not keys.get(f"note:{note}"):
        return "", 404
    keys.set(f"note:{note}", "edited")
    return ""


@wsgi.route("/mongodb", methods=["POST", "DELETE"])
def in_mongodb():
    note = {"_id": ObjectId(flask.request.args["note"])}
    if flask.request.method == "DELETE":
        return "", 200 if documents.delete_one(note).deleted_count else 404
    if not documents.find_one(note):
        return "", 404
    documents.replace_one(note, {"text": "edited"}, upsert=True)
    return ""


@asgi.api_route("/dynamodb", methods=["POST", "DELETE"])
def in_dynamodb(body: dict, request: fastapi.Request):
    note = {"id": {"S": body["note"]}}
    if "Item" not in dynamodb.get_item(TableName="notes", Key=note):
        raise fastapi.HTTPException(404)
    if request.method == "DELETE":
        dynamodb.delete_item(TableName="notes", Key=note)
    else:
        dynamodb.put_item(TableName="notes", Item={**note, "text": {"S": "edited"}})


@asgi.api_route("/s3", methods=["POST", "DELETE"])
def in_s3(request: fastapi.Request):
    note = {"Bucket": "notes", "Key": request.headers["X-Note"]}
    try:
        s3.head_object(**note)
    except s3.exceptions.ClientError:
        raise fastapi.HTTPException(404) from None
    if request.method == "DELETE":
        s3.delete_object(**note)
    else:
        s3.put_object(**note, Body=b"edited")


@asgi.post("/ship")
def ship():
    if keys.get("shipped"):
        raise fastapi.HTTPException(409)
    requests.get("http://rates.invalid/today")
    requests.post("http://bank.invalid/charges")
    requests.post("http://ledger.invalid/entries", headers={"Idempotency-Key": "order-1"})
    httpx.post("http://carrier.invalid/parcels")
    send_mail("Shipped", "", "shop@example.org", ["ann@example.org"])
    tasks.send_task("print_label")
    rq.Queue(connection=keys).enqueue(time.sleep, 0)
    keys.set("shipped", 1)
