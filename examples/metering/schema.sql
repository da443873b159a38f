-- The sums are numeric, so that no event can make one overflow.
CREATE TABLE totals (tenant text PRIMARY KEY, units numeric NOT NULL, billed numeric NOT NULL DEFAULT 0);
CREATE TABLE invoices (
    tenant text,
    period text,
    units  numeric NOT NULL,
    cents  numeric NOT NULL,
    PRIMARY KEY (tenant, period)
);

CREATE TABLE offsets (key text PRIMARY KEY, next bigint NOT NULL);
-- Ends the transaction of a frozen member, whose locks would stop the next owner.
ALTER ROLE CURRENT_USER SET idle_in_transaction_session_timeout = '10s';
