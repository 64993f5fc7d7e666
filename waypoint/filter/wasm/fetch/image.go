package fetch

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

// moduleLayer is the type of the layer that holds an OCI artefact's module, unpacked.
const moduleLayer = types.MediaType("application/vnd.module.wasm.content.layer.v1+wasm")

// image gets a module out of a registry.
func (f *Fetcher) image(ctx context.Context, client *http.Client, u *url.URL, s Source) ([]byte, error) {
	var options []name.Option
	if f.insecure(u.Host) {
		options = append(options, name.Insecure)
	}
	ref, err := name.ParseReference(u.Host+u.Path, options...)
	if err != nil {
		return nil, fmt.Errorf("invalid image name: %w", err)
	}
	keys, err := keychain(s.PullSecret)
	if err != nil {
		return nil, err
	}
	img, err := remote.Image(ref, remote.WithContext(ctx), remote.WithAuthFromKeychain(keys), remote.WithTransport(client.Transport), remote.WithRetryPredicate(func(error) bool { return false }))
	if err != nil {
		return nil, refused(err)
	}
	digest, err := img.Digest()
	if err != nil {
		return nil, refused(err)
	}
	if err := check(digest.Hex, s.SHA256); err != nil {
		return nil, err
	}
	module, err := moduleOf(img)
	if err != nil {
		return nil, refused(err)
	}
	return module, nil
}

// refused tells what the registry says from what another try may mend.
func refused(err error) error {
	var answer *transport.Error
	switch {
	case errors.Is(err, errTooLong), errors.Is(err, errForm):
		return err
	case errors.As(err, &answer) && answer.StatusCode < 500:
		return fmt.Errorf("registry responded with status %d", answer.StatusCode)
	case errors.As(err, &answer):
		return &laterError{fmt.Errorf("registry responded with status %d", answer.StatusCode)}
	}
	return failed(err)
}

var errForm = errors.New("image is not a Wasm plugin image")

// moduleOf finds the module in an image: the layer of an artefact, or a file in the last layer.
func moduleOf(img v1.Image) ([]byte, error) {
	layers, err := img.Layers()
	if err != nil {
		return nil, err
	}
	if len(layers) == 0 {
		return nil, fmt.Errorf("%w: it has no layers", errForm)
	}
	layer, packed := layers[len(layers)-1], true
	for _, l := range layers {
		if t, err := l.MediaType(); err == nil && t == moduleLayer {
			layer, packed = l, false
		}
	}
	if packed {
		if t, err := layer.MediaType(); err != nil || t != types.OCILayer && t != types.DockerLayer {
			return nil, fmt.Errorf("%w: its last layer has media type %s", errForm, t)
		}
	}
	if size, err := layer.Size(); err == nil && size > MaxBytes {
		return nil, errTooLong
	}
	r, err := layer.Compressed()
	if err != nil {
		return nil, err
	}
	defer func() { _ = r.Close() }()
	if packed {
		return pluginIn(io.LimitReader(r, MaxBytes))
	}
	return readAll(r)
}

// dockerConfig is what an image pull secret has.
type dockerConfig struct {
	Auths map[string]struct {
		Username, Password, Auth, IdentityToken, RegistryToken string
	} `json:"auths"`
}

func keychain(secret string) (authn.Keychain, error) {
	if secret == "" {
		return authn.DefaultKeychain, nil
	}
	c := &dockerConfig{}
	if err := json.Unmarshal([]byte(secret), c); err != nil {
		return nil, errors.New("image pull secret is not a valid Docker config JSON file")
	}
	return c, nil
}

// Resolve implements authn.Keychain. Names of registries may be written as URLs.
func (c *dockerConfig) Resolve(r authn.Resource) (authn.Authenticator, error) {
	for host, a := range c.Auths {
		_, rest, ok := strings.Cut(host, "://")
		if !ok {
			rest = host
		}
		if host, _, _ = strings.Cut(rest, "/"); host == r.RegistryStr() || host == "docker.io" && r.RegistryStr() == name.DefaultRegistry {
			return authn.FromConfig(authn.AuthConfig{Username: a.Username, Password: a.Password, Auth: a.Auth, IdentityToken: a.IdentityToken, RegistryToken: a.RegistryToken}), nil
		}
	}
	return authn.Anonymous, nil
}
