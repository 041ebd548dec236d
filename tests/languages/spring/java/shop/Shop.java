package shop;

import org.neo4j.driver.Driver;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.context.annotation.Bean;
import org.springframework.data.neo4j.core.Neo4jClient;
import org.springframework.data.neo4j.core.Neo4jTemplate;
import org.springframework.data.neo4j.core.mapping.Neo4jMappingContext;
import org.springframework.data.neo4j.core.transaction.Neo4jTransactionManager;

/** Spring scans this package for entities and repositories. */
@SpringBootApplication
public class Shop {
    /** Spring Boot configures only one transaction manager, which is JPA's here. Neo4j needs its own. */
    @Bean
    Neo4jTemplate neo4jTemplate(Neo4jClient client, Neo4jMappingContext mappings, Driver driver) {
        return new Neo4jTemplate(client, mappings, new Neo4jTransactionManager(driver));
    }
}
