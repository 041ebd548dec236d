// Mongoose with its default options: a schema's collation, a validator, a view, pipelines, a transaction and a rename.
const assert = require("node:assert/strict");
const { once } = require("node:events");
const mongoose = require("mongoose");

const { Schema } = mongoose;
const authorSchema = new Schema({ name: { type: String, unique: true } }, { collation: { locale: "en", strength: 2 } });
const bookSchema = new Schema(
  {
    title: { type: String, required: true, index: true },
    pages: Number,
    author: { type: Schema.Types.ObjectId, ref: "Author" },
    lent: { type: Date, expires: 3600 },
  },
  { timestamps: true, optimisticConcurrency: true },
);
const Author = mongoose.model("Author", authorSchema);
const Book = mongoose.model("Book", bookSchema);
const LongBook = mongoose.model("LongBook", new Schema({ title: String }, { autoCreate: false, autoIndex: false }));

async function define() {
  await Promise.all([Author.init(), Book.init()]);
  const validator = { $jsonSchema: bookSchema.toJSONSchema({ useBsonType: true }) };
  await mongoose.connection.db.command({ collMod: Book.collection.name, validator });
  await LongBook.createCollection({ viewOn: Book.collection.name, pipeline: [{ $match: { pages: { $gte: 300 } } }] });
}

async function round(number) {
  const author = await Author.create({ name: `Ada ${number}` });
  await assert.rejects(Author.create({ name: `ADA ${number}` }), { code: 11000 });
  await mongoose.connection.transaction((session) =>
    Book.insertMany([100, 200, 300].map((pages) => ({ title: `Notes ${number}.${pages}\n`, pages, author })), { session }),
  );
  await assert.rejects(Book.collection.insertOne({ pages: 1 }), (error) => {
    assert.deepEqual(error.errInfo.details.schemaRulesNotSatisfied[0].missingProperties, ["title"]);
    return error.code === 121;
  });
  const book = await Book.findOne({ title: new RegExp(`^(?=.*${number}\\.).*200$`) }).populate("author");
  assert.ok(book.author.equals(await Author.findOne({ name: `ada ${number}` })));
  book.pages = 350;
  await book.save();
  assert.equal(await LongBook.countDocuments(), 2 * number);

  const sizes = await Book.aggregate([{ $bucket: { groupBy: "$pages", boundaries: [0, 300], default: "long" } }]);
  assert.deepEqual(sizes, [{ _id: 0, count: number }, { _id: "long", count: 2 * number }]);
  const [longest] = await Book.aggregate()
    .unionWith({ coll: LongBook.collection.name })
    .append({ $setWindowFields: { sortBy: { pages: -1 }, output: { rank: { $rank: {} }, of: { $count: {} } } } })
    .limit(1);
  assert.deepEqual([longest.pages, longest.rank, longest.of], [350, 1, 5 * number]);
  assert.deepEqual([await Author.syncIndexes(), await Book.syncIndexes()], [[], []]);

  const { db } = mongoose.connection;
  await Book.aggregate([{ $project: { title: 1 } }, { $out: "export" }]);
  assert.equal(await (await db.collection("export").rename("catalogue", { dropTarget: true })).countDocuments(), 3 * number);
  assert.equal((await db.stats()).objects, 7 * number);
  assert.ok((await db.admin().serverStatus()).connections.current > 0);
}

async function main() {
  await mongoose.connect(process.env.MONGODB_URI);
  await define();
  await round(1);
  console.log("ready");
  await once(process.stdin, "data");
  await round(2);
  await mongoose.connection.dropDatabase();
  await mongoose.disconnect();
  console.log("done");
}

main();
