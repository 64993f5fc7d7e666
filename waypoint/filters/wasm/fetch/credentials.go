package fetch

import (
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/docker/cli/cli/config/configfile"
	"github.com/docker/cli/cli/config/credentials"
	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"

	"github.com/gowaypoint/gowaypoint/internal/shared/redact"
)

// A secretKeychain is the keychain of an image pull secret. It ignores
// credential helpers, because a secret must not make the proxy run a program.
type secretKeychain struct{ dockerConfig configfile.ConfigFile }

func newKeychain(secret string) (authn.Keychain, error) {
	if secret == "" {
		return authn.DefaultKeychain, nil
	}
	s := &secretKeychain{}
	if err := s.dockerConfig.LoadFromReader(strings.NewReader(secret)); err != nil {
		// The library's error may quote the secret.
		return nil, errors.New("image pull secret is not a valid Docker config JSON file")
	}
	return s, nil
}

// Resolve implements [authn.Keychain]. Like the kubelet, it prefers the entry
// with the longest matching repository path. Like Docker, it falls back to any
// entry for the same host, such as "https://host/v1/".
func (s *secretKeychain) Resolve(r authn.Resource) (authn.Authenticator, error) {
	auth, best := authn.Anonymous, -1
	repository := strings.TrimPrefix(r.String(), r.RegistryStr()) + "/"
	for _, key := range slices.Sorted(maps.Keys(s.dockerConfig.AuthConfigs)) {
		host := credentials.ConvertToHostname(key)
		if host != r.RegistryStr() && (host != "docker.io" || r.RegistryStr() != name.DefaultRegistry) {
			continue
		}
		_, path, _ := strings.Cut(key, host)
		path = strings.TrimSuffix(path, "/") + "/"
		rank := 0
		if strings.HasPrefix(repository, path) {
			rank = len(path)
		}
		if rank > best {
			a := s.dockerConfig.AuthConfigs[key]
			best = rank
			auth = authn.FromConfig(authn.AuthConfig{
				Username:      a.Username,
				Password:      a.Password,
				IdentityToken: a.IdentityToken,
				RegistryToken: a.RegistryToken,
			})
		}
	}
	return auth, nil
}

// A redactedError hides the credentials in the URLs that net/http reports,
// which include the targets of redirects.
type redactedError struct{ err error }

func (e *redactedError) Error() string { return redact.URL(e.err.Error()) }
func (e *redactedError) Unwrap() error { return e.err }
