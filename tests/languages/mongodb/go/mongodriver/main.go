// MongoDB's driver with its default options: documents, a pipeline, a transaction and a change stream.
package main

import (
	"context"

	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
	. "quickstart"
)

var ctx = context.Background()

type order struct {
	Number int
	Total  int
}

func main() {
	client := Must(mongo.Connect(options.Client().ApplyURI(Env("MONGODB_URI"))))
	Check(client.Ping(ctx, nil))
	shop := client.Database("shop")
	Check(shop.CreateCollection(ctx, "refunds"))
	index := mongo.IndexModel{Keys: bson.M{"number": 1}, Options: options.Index().SetUnique(true)}
	Must(shop.Collection("orders").Indexes().CreateOne(ctx, index))
	refunds := Must(shop.Collection("refunds").Watch(ctx, mongo.Pipeline{}))
	round(shop, refunds, 1)
	AwaitKill()
	round(shop, refunds, 2)
	Check(refunds.Close(ctx))
	Expect([]string{"shop"}, Must(client.ListDatabaseNames(ctx, bson.D{})))
	Expect(3, len(Must(shop.ListCollectionSpecifications(ctx, bson.D{}))))
	Expect(2, len(Must(shop.Collection("orders").Indexes().ListSpecifications(ctx))))
	Check(shop.Drop(ctx))
	Check(client.Disconnect(ctx))
	Done()
}

func round(shop *mongo.Database, refunds *mongo.ChangeStream, number int) {
	orders := shop.Collection("orders")
	first := 1000 * number
	var batch []order
	for offset := range 250 {
		batch = append(batch, order{first + offset, 2})
	}
	Must(orders.InsertMany(ctx, batch))
	_, err := orders.InsertOne(ctx, batch[0])
	Expect(true, mongo.IsDuplicateKeyError(err))
	var changed order
	after := options.FindOneAndUpdate().SetReturnDocument(options.After)
	Check(orders.FindOneAndUpdate(ctx, bson.M{"number": first}, bson.M{"$inc": bson.M{"total": 1}}, after).Decode(&changed))
	Expect(order{first, 3}, changed)
	Expect(mongo.ErrNoDocuments, orders.FindOne(ctx, bson.M{"number": 0}).Err())

	counters := shop.Collection("counters")
	visit := mongo.NewUpdateOneModel().SetFilter(bson.M{"_id": "visits"}).SetUpdate(bson.M{"$inc": bson.M{"count": 1}})
	Must(counters.BulkWrite(ctx, []mongo.WriteModel{visit.SetUpsert(true)}))
	Expect(int32(number), Must(counters.FindOne(ctx, bson.D{}).Raw()).Lookup("count").Int32())

	session := Must(shop.Client().StartSession())
	Must(session.WithTransaction(ctx, func(ctx context.Context) (any, error) {
		if _, err := orders.DeleteOne(ctx, bson.M{"number": first}); err != nil {
			return nil, err
		}
		return shop.Collection("refunds").InsertOne(ctx, bson.M{"round": number})
	}))
	session.EndSession(ctx)
	refunds.Next(ctx)
	Check(refunds.Err())
	Expect(int32(number), refunds.Current.Lookup("fullDocument", "round").Int32())

	var all []order
	Check(Must(orders.Find(ctx, bson.D{})).All(ctx, &all))
	Expect(249*number, len(all))
	Expect(int64(249*number), Must(orders.CountDocuments(ctx, bson.D{})))
	group := bson.M{"$group": bson.M{"_id": nil, "total": bson.M{"$sum": "$total"}}}
	Check(Must(orders.Aggregate(ctx, bson.A{group})).All(ctx, &all))
	Expect(498*number, all[0].Total)
}
