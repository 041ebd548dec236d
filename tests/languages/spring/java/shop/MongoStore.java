package shop;

import java.util.List;
import org.springframework.data.annotation.Id;
import org.springframework.data.annotation.Version;
import org.springframework.data.mongodb.core.mapping.Document;
import org.springframework.data.mongodb.repository.MongoRepository;
import org.springframework.stereotype.Component;

@Document
record Review(@Id String id, @Version Long version, String text, int stars) {}

interface Reviews extends MongoRepository<Review, String> {
    List<Review> findByTextContainingIgnoreCaseOrderByStarsDesc(String word);
}

/** A derived query, and optimistic locking. */
@Component
record MongoStore(Reviews reviews) implements Store {
    public void round(int round) {
        var first = reviews.save(new Review(null, null, "Good tea", round));
        var second = reviews.save(first);
        expectConflict(() -> reviews.save(first));
        var matches = reviews.findByTextContainingIgnoreCaseOrderByStarsDesc("good");
        expect(List.of(round, second), List.of(matches.size(), matches.get(0)));
    }

    public long count() {
        return reviews.count();
    }
}
