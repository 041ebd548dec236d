require_relative "../config/environment"
require "rails/test_help"

class OrderTest < ActiveSupport::TestCase
  parallelize workers: 2
  fixtures :all

  test "a fixture refers to a later one" do
    assert_equal "Ann", orders(:first).user.name
  end

  test "the foreign key holds again" do
    assert_raises(ActiveRecord::InvalidForeignKey) { users(:ann).delete }
  end
end
