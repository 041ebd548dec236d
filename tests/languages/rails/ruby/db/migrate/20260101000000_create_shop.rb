class CreateShop < ActiveRecord::Migration[6.1]
  def change
    enable_extension "pgcrypto"
    enable_extension "moddatetime" # Postgres does not trust this one, so it needs a superuser.
    create_table(:users, id: :uuid) { |table| table.string :name, null: false, index: { unique: true } }
    create_table :orders do |table|
      table.references :user, type: :uuid, null: false, foreign_key: true
      table.integer :shipments, null: false, default: 0
    end
  end
end
