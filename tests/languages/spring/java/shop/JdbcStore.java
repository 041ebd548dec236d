package shop;

import java.util.Set;
import org.springframework.data.annotation.Id;
import org.springframework.data.relational.core.mapping.Table;
import org.springframework.data.repository.CrudRepository;
import org.springframework.stereotype.Component;

record Line(String article) {}

@Table("invoice")
record Invoice(@Id Long id, int round, Set<Line> lines) {}

interface Invoices extends CrudRepository<Invoice, Long> {
    Invoice findByRound(int round);
}

/** Spring Data JDBC, with an aggregate in two tables. */
@Component
record JdbcStore(Invoices invoices) implements Store {
    public void round(int round) {
        var lines = Set.of(new Line("tea"), new Line("café"));
        var saved = invoices.save(new Invoice(null, round, lines));
        expect(saved, invoices.findByRound(round));
        expect(lines, invoices.findByRound(1).lines());
    }

    public long count() {
        return invoices.count();
    }
}
