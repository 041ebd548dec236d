package shop;

import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.springframework.data.annotation.Version;
import org.springframework.data.neo4j.core.schema.DynamicLabels;
import org.springframework.data.neo4j.core.schema.GeneratedValue;
import org.springframework.data.neo4j.core.schema.Id;
import org.springframework.data.neo4j.core.schema.Node;
import org.springframework.data.neo4j.core.schema.Relationship;
import org.springframework.data.neo4j.core.schema.RelationshipId;
import org.springframework.data.neo4j.core.schema.RelationshipProperties;
import org.springframework.data.neo4j.core.schema.TargetNode;
import org.springframework.data.neo4j.repository.Neo4jRepository;
import org.springframework.stereotype.Component;

@Node
class Person {
    @Id @GeneratedValue String id;
    @Version Long version;
    String name;
    @DynamicLabels Set<String> labels = Set.of();
    @Relationship("KNOWS") List<Friendship> friendships = new ArrayList<>();
    /** The keys are the types of the relationships. */
    Map<String, Town> towns = Map.of();
}

@RelationshipProperties
class Friendship {
    @RelationshipId String id;
    @TargetNode Person friend;
    int since;
}

@Node
record Town(@Id String name) {}

interface People extends Neo4jRepository<Person, String> {
    Person findByFriendshipsFriendName(String name);
}

/** A type that refers to itself is loaded by the element ids of its nodes and relationships. */
@Component
record Neo4jStore(People people) implements Store {
    public void round(int round) {
        var friendship = new Friendship();
        friendship.friend = new Person();
        friendship.friend.name = "Ben" + round;
        friendship.since = 2020;
        var ada = new Person();
        ada.labels = Set.of("Guest");
        ada.towns = Map.of("BORN_IN", new Town("London"));
        ada.friendships.add(friendship);
        var id = people.save(ada).id;

        var loaded = people.findById(id).orElseThrow();
        expect(List.of(ada.labels, ada.towns), List.of(loaded.labels, loaded.towns));
        expect("Ben" + round, loaded.friendships.get(0).friend.name);
        loaded.labels = Set.of("Member");
        loaded.friendships.get(0).since = 2021;
        people.save(loaded);
        expectConflict(() -> people.save(ada));

        var first = people.findByFriendshipsFriendName("Ben1");
        expect(List.of(Set.of("Member"), 2021), List.of(first.labels, first.friendships.get(0).since));
        expect(2 * round, people.findAll().size());
        var idOfEarlierReleases = id.substring(id.lastIndexOf(':') + 1);
        expect(id, people.findById(idOfEarlierReleases).orElseThrow().id);
    }

    public long count() {
        return people.count();
    }
}
