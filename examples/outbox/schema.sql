-- The application's data.
CREATE TABLE IF NOT EXISTS orders (
    id       bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    customer text   NOT NULL,
    cents    bigint NOT NULL
);
CREATE TABLE IF NOT EXISTS balances (
    customer text   PRIMARY KEY,
    cents    bigint NOT NULL
);

-- Messages to publish. The ID is random, so that it is unique among all databases that publish to a topic.
CREATE TABLE IF NOT EXISTS outbox (
    id         uuid        PRIMARY KEY DEFAULT gen_random_uuid(),
    topic      text        NOT NULL,
    key        bytea       NOT NULL,
    value      bytea       NOT NULL,
    created_at timestamptz NOT NULL DEFAULT now(),
    sent_at    timestamptz
);
-- Why the broker refused the row. The relay skips it until this is NULL again.
ALTER TABLE outbox ADD COLUMN IF NOT EXISTS refusal text;
CREATE INDEX IF NOT EXISTS outbox_unsent ON outbox (created_at) WHERE sent_at IS NULL;

-- Orders that the worker has charged, and how often each was delivered again after that.
CREATE TABLE IF NOT EXISTS charged (
    order_id   bigint  PRIMARY KEY,
    duplicates integer NOT NULL DEFAULT 0
);
