package shop;

import java.util.List;
import org.springframework.data.annotation.Version;
import org.springframework.data.cassandra.core.mapping.Indexed;
import org.springframework.data.cassandra.core.mapping.PrimaryKey;
import org.springframework.data.cassandra.core.mapping.Table;
import org.springframework.data.cassandra.core.mapping.UserDefinedType;
import org.springframework.data.cassandra.repository.CassandraRepository;
import org.springframework.stereotype.Component;

@UserDefinedType
record Address(String city) {}

@Table
record Visit(@PrimaryKey int id, @Version Long version, @Indexed String page, Address address) {}

interface Visits extends CassandraRepository<Visit, Integer> {
    List<Visit> findByPage(String page);
}

/** Spring creates the type, the table and the index. A version makes each write conditional. */
@Component
record CassandraStore(Visits visits) implements Store {
    public void round(int round) {
        var first = visits.save(new Visit(round, null, "home", new Address("Köln")));
        var second = visits.save(first);
        expectConflict(() -> visits.save(first));
        expect(round, visits.findByPage("home").size());
        expect(true, visits.findByPage("home").contains(second));
    }

    public long count() {
        return visits.count();
    }
}
