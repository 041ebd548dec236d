package shop;

import java.time.Instant;
import java.util.List;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import java.util.stream.StreamSupport;
import org.springframework.data.annotation.Id;
import org.springframework.data.domain.Page;
import org.springframework.data.domain.PageRequest;
import org.springframework.data.domain.Pageable;
import org.springframework.data.domain.Sort;
import org.springframework.data.elasticsearch.annotations.DateFormat;
import org.springframework.data.elasticsearch.annotations.Document;
import org.springframework.data.elasticsearch.annotations.Field;
import org.springframework.data.elasticsearch.annotations.FieldType;
import org.springframework.data.elasticsearch.annotations.Highlight;
import org.springframework.data.elasticsearch.annotations.HighlightField;
import org.springframework.data.elasticsearch.annotations.Query;
import org.springframework.data.elasticsearch.core.SearchHits;
import org.springframework.data.elasticsearch.core.query.SeqNoPrimaryTerm;
import org.springframework.data.elasticsearch.repository.ElasticsearchRepository;
import org.springframework.stereotype.Component;

@Document(indexName = "books")
record Book(
        @Id String id,
        @Field(type = FieldType.Text) String title,
        @Field(type = FieldType.Integer) int pages,
        @Field(type = FieldType.Date, format = DateFormat.basic_date_time) Instant added,
        SeqNoPrimaryTerm seqNo) {}

interface Books extends ElasticsearchRepository<Book, String> {
    List<Book> findByTitleStartingWithAndPagesBetweenOrderByPagesDesc(String start, int least, int most);

    Stream<Book> streamByAddedBefore(Instant time);

    @Highlight(fields = @HighlightField(name = "title"))
    SearchHits<Book> searchByTitle(String word);

    @Query("{\"match\": {\"title\": \"?0\"}}")
    Page<Book> matching(String word, Pageable page);

    long deleteByPagesGreaterThan(int pages);
}

/** The methods that every repository has, and derived and declared queries. A book's id is its number of pages. */
@Component
record ElasticsearchStore(Books books) implements Store {
    public void round(int round) {
        expect(round == 1 ? 0L : 6L, count());
        books.deleteAll();
        expect(0L, count());
        books.saveAll(IntStream.rangeClosed(1, 8).mapToObj(ElasticsearchStore::book).toList());
        expect(8, pages(books.findAll()).size());
        expect(List.of(5, 4, 3), pages(books.findAll(PageRequest.of(1, 3, Sort.by("pages").descending()))));
        expect(List.of(3, 2), pages(books.findByTitleStartingWithAndPagesBetweenOrderByPagesDesc("fo", 2, 3)));
        expect(2L, books.matching("owl", PageRequest.ofSize(1)).getTotalElements());
        expect(List.of("An <em>owl</em>"), books.searchByTitle("owl").getSearchHit(0).getHighlightField("title"));
        try (var stream = books.streamByAddedBefore(Instant.ofEpochSecond(4))) {
            expect(4L, stream.count());
        }
        var first = books.findById("1").orElseThrow();
        expect(5L, books.searchSimilar(first, new String[] {"title"}, PageRequest.ofSize(9)).getTotalElements());
        books.save(first);
        expectConflict(() -> books.save(first));
        expect(2L, books.deleteByPagesGreaterThan(6));
    }

    static Book book(int pages) {
        return new Book("" + pages, pages <= 6 ? "Fox meets fox" : "An owl", pages, Instant.ofEpochSecond(pages), null);
    }

    static List<Integer> pages(Iterable<Book> books) {
        return StreamSupport.stream(books.spliterator(), false).map(Book::pages).toList();
    }

    public long count() {
        return books.count();
    }
}
