package shop;

import java.util.List;
import org.springframework.data.annotation.Id;
import org.springframework.data.redis.core.RedisHash;
import org.springframework.data.redis.core.StringRedisTemplate;
import org.springframework.data.redis.core.index.Indexed;
import org.springframework.data.repository.CrudRepository;
import org.springframework.stereotype.Component;

@RedisHash("carts")
record Cart(@Id String id, @Indexed String owner, List<String> articles) {}

interface Carts extends CrudRepository<Cart, String> {
    List<Cart> findByOwner(String owner);
}

/** A repository with a secondary index, and the template. */
@Component
record RedisStore(Carts carts, StringRedisTemplate redis) implements Store {
    public void round(int round) {
        var cart = carts.save(new Cart("cart" + round, "Ada", List.of("tea")));
        expect(cart, carts.findById(cart.id()).orElseThrow());
        expect(round, carts.findByOwner("Ada").size());
        expect((long) round, redis.opsForValue().increment("rounds"));
    }

    public long count() {
        return carts.count();
    }
}
