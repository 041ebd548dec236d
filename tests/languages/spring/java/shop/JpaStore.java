package shop;

import jakarta.persistence.Entity;
import jakarta.persistence.GeneratedValue;
import jakarta.persistence.GenerationType;
import jakarta.persistence.Id;
import jakarta.persistence.Version;
import org.flywaydb.core.Flyway;
import org.springframework.data.jpa.repository.JpaRepository;
import org.springframework.stereotype.Component;

@Entity
class Customer {
    @Id @GeneratedValue(strategy = GenerationType.IDENTITY) Long id;
    @Version Long version;
    String name;
}

interface Customers extends JpaRepository<Customer, Long> {
    Customer findByName(String name);
}

/** JPA with Hibernate, on the tables that Flyway has created. */
@Component
record JpaStore(Customers customers, Flyway flyway) implements Store {
    public void round(int round) {
        expect(1, flyway.info().applied().length);
        var customer = new Customer();
        customer.name = "new " + round;
        customers.save(customer);
        var current = customers.findByName("new " + round);
        current.name = "renamed " + round;
        customers.save(current);
        expectConflict(() -> customers.save(customer));
        expect((long) round, count());
    }

    public long count() {
        return customers.count();
    }
}
