package browser

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

func TestTheOverviewSaysWhatItsUserCannotSee(t *testing.T) {
	dir := t.TempDir()
	addUser(t, dir, "root", "admin")
	addUser(t, dir, "reader", "none")
	server := startBroker(t, dir, []string{"--auth", "on"}, client.User("root", "correct horse"))
	rule := access.Rule{Name: "reader", Resource: access.ResourceTopic, Pattern: "t", Match: access.MatchPrefix,
		Rights: access.RightsOf(protocol.RightRead)}
	require.NoError(t, server.PutRule(t.Context(), rule))
	b := startBrowser(t, server.url())
	b.logIn("reader", "correct horse")
	b.see(".note", "cannot tell whether the broker is healthy")
	b.seeNo(".note", "Nothing needs attention")
}

func TestAnOpenTabShowsNewDeadLettersAndTellsTheirErrorsApart(t *testing.T) {
	server := startBroker(t, t.TempDir(), nil)
	publishEmpty(t, server.Client, 1)
	work(t, server.Client, "t", "q", 1, succeed, client.MaxAttempts(1))
	b := startBrowser(t, server.url())
	b.until(`(performance.now = () => 0, true)`) // a slow load would lengthen the pause
	// No timer of the page that waits for more than 15 s ever fires.
	b.until(`(start => (window.setTimeout = (f, ms) => start(f, ms > 15000 && f.name === 'run' ? 1e9 : ms), true))(setTimeout)`)
	b.open("/topics/t/queues/q/dead-letters")
	b.see("main", "There are no dead letters")
	publish(t, server.Client, client.Message{Topic: "t", Value: []byte("name")}, client.Message{Topic: "t", Value: []byte("price")})
	work(t, server.Client, "t", "q", 2, func(d *client.Delivery) error {
		return errors.New("invalid order\nmissing " + string(d.Value))
	}, client.MaxAttempts(1))
	b.see("td a .line", "missing name")
	b.see("td a .line", "missing price")

	b.see(".diagnosis", "Failing")
	b.see(".remedies", "Show the dead jobs")
	b.seeNo(".remedies", "Show the retrying jobs")
}

func TestTheLiveTailSaysThatAnOpenRowPausesIt(t *testing.T) {
	server := startBroker(t, t.TempDir(), nil)
	ensureTopic(t, server.Client, "t")
	b := startBrowser(t, server.url())
	b.open("/topics/t?live=1")
	b.see(".badge", "Live")
	publishEmpty(t, server.Client, 1)
	b.click("button.toggle", "")
	b.see(".badge", "Paused while a row is open")
	publish(t, server.Client, client.Message{Topic: "t", Value: []byte("second")})
	b.click("button.toggle", "")
	b.see("td", "second")
	b.see(".badge", "Live")
}

func TestAPageThatWaitsForTheBrokerReplacesThePreviousOne(t *testing.T) {
	server := startBroker(t, t.TempDir(), nil)
	b := startBrowser(t, server.url())
	b.open("/topics")
	b.until(`(window.fetch = () => new Promise(() => {}), location.hash = '/queues')`)
	b.see("main", "Waiting for the broker")
	b.seeNo("h1", "Topics")
}

func TestLinksAndSearchesLeadToTheirMessages(t *testing.T) {
	server := startBroker(t, t.TempDir(), nil)
	ensureTopic(t, server.Client, "t", client.TopicPartitions(1))
	publishEmpty(t, server.Client, 2)
	publish(t, server.Client, client.Message{Topic: "t", Key: []byte("flat/3@7"), Value: []byte("kept")})
	_, err := server.TrimTopic(t.Context(), "t", 0, protocol.At(2), false)
	require.NoError(t, err)
	b := startBrowser(t, server.url())
	b.open("/topics/t?partition=0&from=1")
	b.see(".note", "before offset 2 have been removed")
	b.see("td", "kept")

	b.until(`(form => (form.elements.text.value = 'flat/3@7', form.requestSubmit(), true))(document.getElementById('search'))`)
	b.click("main a", "Search for the key")
	b.see("h2", "1 message with this key")
}
