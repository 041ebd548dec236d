// Elastic's typed Go client and its bulk indexer, with their default options.
package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/elastic/go-elasticsearch/v9"
	"github.com/elastic/go-elasticsearch/v9/esutil"
	"github.com/elastic/go-elasticsearch/v9/typedapi/core/search"
	"github.com/elastic/go-elasticsearch/v9/typedapi/types"
	. "quickstart"
)

const index = "products"

var ctx = context.Background()

type product struct {
	Name  string `json:"name"`
	Shop  string `json:"shop"`
	Price int    `json:"price"`
}

func main() {
	es := Must(elasticsearch.NewTypedClient(elasticsearch.Config{Addresses: []string{Env("ELASTICSEARCH_URL")}}))
	Expect(true, Must(es.Info().Do(ctx)).Version.Int != "")
	mappings := &types.TypeMapping{Properties: map[string]types.Property{"shop": types.NewKeywordProperty()}}
	Must(es.Indices.Create(index).Mappings(mappings).Do(ctx))
	round(es, 1)
	AwaitKill()
	round(es, 2)
	Expect(true, Must(es.Indices.Delete(index).Do(ctx)).Acknowledged)
	Expect(false, Must(es.Indices.Exists(index).Do(ctx)))
	Done()
}

func round(es *elasticsearch.TypedClient, number int) {
	id := fmt.Sprint("bike", number)
	Expect("created", Must(es.Index(index).Id(id).Request(product{"City bike", "north", 120}).Do(ctx)).Result.Name)
	Must(es.Update(index, id).Doc(map[string]int{"price": 99}).Do(ctx))
	var bike product
	Check(json.Unmarshal(Must(es.Get(index, id).Do(ctx)).Source_, &bike))
	Expect(product{"City bike", "north", 99}, bike)
	Expect("deleted", Must(es.Delete(index, id).Do(ctx)).Result.Name)
	Expect(false, Must(es.Get(index, id).Do(ctx)).Found)

	indexer := Must(esutil.NewBulkIndexer(esutil.BulkIndexerConfig{Client: es, Index: index}))
	for price := 1; price <= 10; price++ {
		body := Must(json.Marshal(product{"Ringing bells", "south", price}))
		item := esutil.BulkIndexerItem{Action: "index", DocumentID: fmt.Sprint(number, "-", price), Body: bytes.NewReader(body)}
		Check(indexer.Add(ctx, item))
	}
	Check(indexer.Close(ctx))
	Expect(10, indexer.Stats().NumIndexed)
	Must(es.Indices.Refresh().Index(index).Do(ctx))

	result := Must(es.Search().Index(index).Request(&search.Request{
		Query: &types.Query{Match: map[string]types.MatchQuery{"name": {Query: "bells"}}},
		Aggregations: map[string]types.Aggregations{
			"shops": {Terms: &types.TermsAggregation{Field: new("shop")}},
			"total": {Sum: &types.SumAggregation{Field: new("price")}},
		},
	}).Do(ctx))
	Expect(int64(10*number), result.Hits.Total.Value)
	Expect(types.Float64(55*number), *result.Aggregations["total"].(*types.SumAggregate).Value)
	shops := result.Aggregations["shops"].(*types.StringTermsAggregate).Buckets.([]types.StringTermsBucket)
	Expect(int64(10*number), shops[0].DocCount)

	_, err := es.Search().Index("missing").Do(ctx)
	var missing *types.ElasticsearchError
	Expect(true, errors.As(err, &missing) && missing.ErrorCause.Type == "index_not_found_exception")
}
