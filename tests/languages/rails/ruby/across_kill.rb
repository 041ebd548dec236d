# Jobs that were enqueued before a kill, or after it, are performed once each by a Sidekiq process that keeps running.
$stdout.sync = true

def place_orders(user)
  Array.new(10) { user.orders.create!.id }
end

def await_shipments(count)
  sleep 0.1 until Order.where("shipments > 0").count == count
  raise "wrong shipments: #{Order.pluck(:shipments)}" unless Order.pluck(:shipments) == [1] * count
end

# setpriv ends Sidekiq if this program is killed.
sidekiq = spawn(*%w[setpriv --pdeathsig KILL sidekiq --concurrency 2], in: File::NULL, out: :err)
begin
  user = User.create!(name: "Bob")
  place_orders(user).each { |id| ShipJob.perform_later(id) }
  await_shipments(10)
  # No process reads this queue, so its jobs wait in Redis during the kill.
  place_orders(user).each { |id| ShipJob.set(queue: "held").perform_later(id) }
  puts "ready"
  $stdin.gets

  ActiveRecord::Base.connection.verify! # Rails does this whenever a request or a job takes a connection.
  Sidekiq.redis { |redis| nil while redis.rpoplpush("queue:held", "queue:default") }
  place_orders(user).each { |id| ShipJob.perform_later(id) }
  await_shipments(30)
ensure
  Process.kill("TERM", sidekiq)
  Process.wait(sidekiq)
end
puts "done"
