class ShipJob < ActiveJob::Base
  # The first statement on a connection that a failover has ended fails, and Rails then discards the connection.
  retry_on ActiveRecord::StatementInvalid, ActiveRecord::ConnectionNotEstablished, wait: 1.second

  def perform(order_id)
    order = Order.find(order_id)
    order.with_lock { order.update!(shipments: order.shipments + 1) }
  end
end
