package policydiff

import (
	"slices"
	"strings"
	"sync"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
)

// Classifying the clients takes time in proportion to the mesh, and gives the same result
// for every destination. This file does it once.

// Clients holds the identities in two revisions, grouped by the proxies that their
// requests pass through. The comparisons of all destinations should share one Clients.
// The zero value has no identities. It is safe for concurrent use.
type Clients struct {
	groups [][]string
	tables *sync.Map // from clientClassifier to *clientTable
}

// table returns the clients as classifier sees them.
func (c Clients) table(classifier clientClassifier) *clientTable {
	if c.tables == nil {
		return newClientTable(classifier, nil)
	}
	table, ok := c.tables.Load(classifier)
	if !ok {
		table = newClientTable(classifier, c.groups)
		c.tables.Store(classifier, table)
	}
	return table.(*clientTable)
}

// A clientClassifier holds everything that decides how the clients enter the mesh.
type clientClassifier struct {
	sets     Pair[*manifest.Set]
	options  Pair[proxypath.ClientOptions]
	stranger string // an identity that the input does not mention
}

// A keyedClient is an identity with its [proxypath.ClientKey] in each revision.
type keyedClient struct {
	identity string
	key      Pair[string]
}

func (c *clientClassifier) classify(identity string) keyedClient {
	return keyedClient{identity, Pair[string]{
		Before: c.options.Before.Key(c.sets.Before, identity),
		After:  c.options.After.Key(c.sets.After, identity),
	}}
}

// A clientTable lists the namespaces and accounts whose requests take their own paths.
type clientTable struct {
	clientClassifier
	namespaceKeys map[string]Pair[string]
	namespaces    []clientNamespace // those that differ from the stranger
	groups        []clientGroup
}

// A clientNamespace stands for the unknown accounts of a namespace.
type clientNamespace struct {
	keyedClient
	name string
}

// A clientGroup stands for known identities that have the same key.
type clientGroup struct {
	keyedClient
	// accounts omits those that are like the rest of their namespace, as most are.
	accounts []string
}

func newClientTable(classifier clientClassifier, groups [][]string) *clientTable {
	t := &clientTable{clientClassifier: classifier, namespaceKeys: map[string]Pair[string]{}}
	stranger := t.classify(t.stranger)
	for _, name := range slices.Concat(t.sets.Before.Namespaces(), t.sets.After.Namespaces()) {
		if _, known := t.namespaceKeys[name]; known {
			continue
		}
		somebody := t.classify(t.sets.After.Principal(name, "somebody"))
		t.namespaceKeys[name] = somebody.key
		if somebody.key != stranger.key {
			t.namespaces = append(t.namespaces, clientNamespace{somebody, name})
		}
	}
	for _, identities := range groups {
		if len(identities) > 0 {
			t.groups = append(t.groups, t.newGroup(identities))
		}
	}
	return t
}

func (t *clientTable) newGroup(identities []string) clientGroup {
	group := clientGroup{keyedClient: t.classify(identities[0])}
	for _, identity := range identities {
		client, _ := istioname.ParsePrincipal(identity)
		if t.namespaceKeys[client.Namespace] != group.key {
			_, account, _ := strings.Cut(identity, "/")
			group.accounts = append(group.accounts, account)
		}
	}
	return group
}
