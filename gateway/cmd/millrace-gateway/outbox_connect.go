package main

import (
	"cmp"
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"net/url"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/stdlib"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/internal/textfile"
)

const (
	databaseConnections = 6 // five for the relay, and one for its status

	// The wait for each address. The relay gives all of them 30 s together, so a longer one would never reach the last.
	defaultConnectTimeout = 5 * time.Second
	maxConnectTimeout     = 10 * time.Second

	// maxConnectionIdle closes the spare connections to a silent host, each of which would otherwise cost a timeout.
	maxConnectionIdle = 10 * time.Second
)

// needlessParameters of libpq would be sent to the server, which refuses them. The relay has its own keepalives and
// timeouts, and only one host accepts its writes.
var needlessParameters = []string{"keepalives", "keepalives_idle", "keepalives_interval", "keepalives_count",
	"tcp_user_timeout", "load_balance_hosts", "sslcompression", "fallback_application_name"}

// open checks the connection string, and does not connect yet.
func (d *outboxDatabase) open(c *cli.Call) (*sql.DB, error) {
	connector := databaseConnector{file: d.urlFile, variable: c.Getenv(databaseURLVariable, "")}
	if _, err := connector.config(); err != nil {
		return nil, err
	}
	db := sql.OpenDB(connector)
	db.SetMaxOpenConns(databaseConnections)
	db.SetMaxIdleConns(databaseConnections)
	db.SetConnMaxIdleTime(maxConnectionIdle)
	return db, nil
}

// databaseConnector reads the connection string and the files that it names again for each connection, because
// passwords and certificates change.
type databaseConnector struct {
	file     string // has the connection string, unless it is empty
	variable string // the connection string otherwise
}

func (databaseConnector) Driver() driver.Driver { return stdlib.GetDefaultDriver() }

// Connect prefers a host that accepts writes. A read-only one still serves the commands that only read.
func (d databaseConnector) Connect(ctx context.Context) (driver.Conn, error) {
	config, err := d.config()
	if err != nil {
		return nil, err
	}
	writable := *config
	if writable.ValidateConnect == nil {
		writable.ValidateConnect = pgconn.ValidateConnectTargetSessionAttrsReadWrite
	}
	conn, err := stdlib.GetConnector(writable).Connect(ctx)
	if errors.Is(err, pgconn.ErrReadOnlyConnection) && config.ValidateConnect == nil {
		return stdlib.GetConnector(*config).Connect(ctx)
	}
	return conn, err
}

func (d databaseConnector) config() (*pgx.ConnConfig, error) {
	text := d.variable
	if d.file != "" {
		contents, err := textfile.ReadFile(d.file, textfile.MaxFileBytes)
		if err != nil {
			return nil, fmt.Errorf("--database-url-file: %w", err)
		}
		text = string(contents)
	}
	if text = strings.TrimSpace(text); text == "" {
		return nil, errors.New("no database: put its connection string in the file of --database-url-file, or in " +
			databaseURLVariable)
	}
	config, err := parseConnectionString(text)
	if err != nil {
		return nil, connectionStringError(text, err)
	}

	// A prepared statement would keep a plan that was made for an empty table, and some poolers do not support them.
	config.DefaultQueryExecMode = pgx.QueryExecModeExec
	config.ConnectTimeout = min(cmp.Or(config.ConnectTimeout, defaultConnectTimeout), maxConnectTimeout)
	parameters := config.RuntimeParams
	parameters["application_name"] = cmp.Or(parameters["application_name"], "millrace-outbox")
	for _, name := range needlessParameters {
		delete(parameters, name)
	}
	if parameters["gssencmode"] != "require" {
		delete(parameters, "gssencmode")
	}
	return config, nil
}

// parseConnectionString adds libpq's hostaddr to pgx.ParseConfig. pgx.Connect2 has that, but refuses the server's
// settings as parameters, such as search_path.
func parseConnectionString(text string) (*pgx.ConnConfig, error) {
	config, err := pgx.ParseConfig(text)
	if err != nil {
		return nil, err
	}
	if list := config.RuntimeParams["hostaddr"]; list != "" && !useAddresses(config, strings.Split(list, ",")) {
		// The string has no names for the addresses, so they are their own.
		if config, err = pgx.ParseConfig(withParameter(text, "host", list)); err != nil {
			return nil, err
		}
	}
	delete(config.RuntimeParams, "hostaddr")
	return config, nil
}

// useAddresses replaces each host by its address, if their numbers match. Certificates are still checked for the names.
func useAddresses(config *pgx.ConnConfig, addresses []string) bool {
	first := &pgconn.FallbackConfig{Host: config.Host, Port: config.Port, TLSConfig: config.TLSConfig}
	attempts := append([]*pgconn.FallbackConfig{first}, config.Fallbacks...)
	otherTransport := func(a *pgconn.FallbackConfig) bool { return (a.TLSConfig == nil) != (first.TLSConfig == nil) }
	attemptsPerHost := 1
	if slices.ContainsFunc(attempts, otherTransport) {
		attemptsPerHost = 2 // with and without TLS
	}
	isSocket := func(a *pgconn.FallbackConfig) bool { // pgx has left out TLS for it
		network, _ := pgconn.NetworkAddress(a.Host, a.Port)
		return network == "unix"
	}
	if slices.ContainsFunc(attempts, isSocket) || len(attempts) != attemptsPerHost*len(addresses) {
		return false
	}
	for i, attempt := range attempts {
		attempt.Host = cmp.Or(addresses[i/attemptsPerHost], attempt.Host)
	}
	config.Host = first.Host
	return true
}

// withParameter overrides a parameter of a connection string that has at least one.
func withParameter(text, name, value string) string {
	if strings.HasPrefix(text, "postgres://") || strings.HasPrefix(text, "postgresql://") {
		return text + "&" + name + "=" + url.QueryEscape(value)
	}
	return text + " " + name + "='" + value + "'"
}

// connectionStringError leaves out the driver's text, which cannot hide the password of a malformed string.
func connectionStringError(text string, err error) error {
	if file, ok := errors.AsType[*os.PathError](err); ok {
		return fmt.Errorf("the database's connection string: %w", file)
	}
	// A string that is valid without certificates is well formed, and the cause then quotes no password.
	for _, name := range []string{"sslrootcert", "sslcert", "sslkey"} {
		text = withParameter(text, name, "")
	}
	_, plainErr := pgx.ParseConfig(text)
	if cause := errors.Unwrap(err); cause != nil && plainErr == nil {
		return fmt.Errorf("TLS for the database: %w", cause)
	}
	return errors.New("the database's connection string is invalid; " +
		"write postgres://USER:PASSWORD@HOST:PORT/DATABASE?sslmode=MODE, with special characters percent-encoded")
}
