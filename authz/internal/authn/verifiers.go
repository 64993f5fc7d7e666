package authn

import (
	"log/slog"
	"slices"
	"sync"

	"github.com/gowaypoint/gowaypoint/authz/internal/setup"
)

// maxClients limits the verifiers that are kept for a program that creates a client
// for each request.
const maxClients = 8

// Verifiers holds the latest [Verifier] for each client. They are kept with the policies,
// because some routers create their middleware for each request, and a gRPC server has two
// interceptors. The zero value is ready for use.
type Verifiers struct {
	mu    sync.Mutex
	users []*user
}

// A user stands for the servers that fetch keys with one client.
type user struct {
	client Client
	log    *slog.Logger
	latest *Verifier // nil while there are no rules
}

// VerifiersOf returns the verifiers that all loads of the watcher of mesh share.
func VerifiersOf(mesh *setup.Mesh) *Verifiers { return mesh.Verifiers.(*Verifiers) }

// Register announces a server whose policies have no rules yet, so that a reload which adds
// one fetches its keys.
func (all *Verifiers) Register(client Client, log *slog.Logger) {
	all.mu.Lock()
	defer all.mu.Unlock()
	all.user(client, log)
}

// Reload gives each client a verifier for rules, which starts to fetch the keys of new issuers.
// rules may be nil. The keys that it does not need are no longer renewed once no server uses them.
func (all *Verifiers) Reload(rules *Rules) {
	all.mu.Lock()
	defer all.mu.Unlock()
	for _, u := range all.users {
		if rules == nil {
			u.latest = nil
		} else {
			u.use(rules, nil)
		}
	}
}

// Verifier returns the verifier for r that fetches keys with client. If there is none yet, it
// creates one, which logs to log. That takes over the keys that it needs from its
// predecessor, and from those in previous, which must have the same client.
func (all *Verifiers) Verifier(r *Rules, client Client, log *slog.Logger, previous []*Verifier) *Verifier {
	all.mu.Lock()
	defer all.mu.Unlock()
	u := all.user(client, log)
	u.use(r, previous)
	return u.latest
}

// user returns the user of client, which it adds if necessary. all.mu must be held.
func (all *Verifiers) user(client Client, log *slog.Logger) *user {
	if i := slices.IndexFunc(all.users, func(u *user) bool { return u.client == client }); i >= 0 {
		all.users[i].log = log
		return all.users[i]
	}
	if len(all.users) == maxClients {
		all.users = slices.Delete(all.users, 0, 1)
	}
	u := &user{client: client, log: log}
	all.users = append(all.users, u)
	return u
}

// use makes u.latest a verifier for rules. See [Verifiers.Verifier] for previous.
func (u *user) use(rules *Rules, previous []*Verifier) {
	if u.latest != nil {
		// A check of the keys may have created the verifier, without knowing of previous.
		if u.latest.rules == rules && !slices.ContainsFunc(previous, u.latest.lacksKeysOf) {
			return
		}
		previous = append(slices.Clip(previous), u.latest)
	}
	u.latest = newVerifier(rules, u.client, u.log, previous)
}

// lacksKeysOf reports whether other has keys that v needs, but has not been able to fetch.
func (v *Verifier) lacksKeysOf(other *Verifier) bool {
	for at, own := range v.issuers {
		if known := other.issuers[at]; known != nil && known.keys.Usable() && !own.keys.Usable() {
			return true
		}
	}
	return false
}
