# A Rails application without views. It finds its servers in DATABASE_URL and REDIS_URL.
require "rails"
require "active_job/railtie"
require "active_record/railtie"
require "rails/test_unit/railtie"
require "sidekiq"

module Shop
  class Application < Rails::Application
    config.load_defaults 6.1
    config.root = File.expand_path("..", __dir__)
    config.eager_load = false
    config.cache_classes = true
    config.active_job.queue_adapter = :sidekiq
  end
end
