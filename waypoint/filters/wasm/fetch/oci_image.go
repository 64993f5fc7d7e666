package fetch

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

// moduleLayerType is the media type of the OCI artifact layer that holds an
// uncompressed module.
const moduleLayerType = types.MediaType("application/vnd.module.wasm.content.layer.v1+wasm")

// fetchImage pulls an image from a registry and returns the module in it.
func (f *Fetcher) fetchImage(ctx context.Context, client *http.Client, u *url.URL, s ModuleSource) ([]byte, error) {
	var options []name.Option
	if f.isInsecure(u.Host) {
		options = append(options, name.Insecure)
	}
	ref, err := name.ParseReference(u.Host+u.Path, options...)
	if err != nil {
		return nil, fmt.Errorf("invalid image name: %w", err)
	}
	keys, err := newKeychain(s.PullSecret)
	if err != nil {
		return nil, err
	}
	img, err := remote.Image(ref, remote.WithContext(ctx), remote.WithAuthFromKeychain(keys),
		remote.WithTransport(client.Transport), remote.WithRetryPredicate(func(error) bool { return false }))
	if err != nil {
		return nil, classifyRegistryError(err)
	}
	digest, err := img.Digest()
	if err != nil {
		return nil, classifyRegistryError(err)
	}
	if err := verifyChecksum(digest.Hex, s.SHA256); err != nil {
		return nil, err
	}
	module, err := extractModule(img, s.MaxModuleBytes)
	if err != nil {
		return nil, classifyRegistryError(err)
	}
	return module, nil
}

// classifyRegistryError wraps an error from pulling an image in a
// *retryableError if a retry may help. A registry response with a status below
// 500 is final.
func classifyRegistryError(err error) error {
	var respErr *transport.Error
	switch {
	case errors.Is(err, errNotPluginImage):
		return err
	case errors.As(err, &respErr) && respErr.StatusCode < 500:
		return fmt.Errorf("registry responded with status %d", respErr.StatusCode)
	case errors.As(err, &respErr):
		return &retryableError{fmt.Errorf("registry responded with status %d", respErr.StatusCode)}
	}
	return classifyNetworkError(err)
}

var errNotPluginImage = errors.New("image is not a Wasm plugin image")

// extractModule returns the module in an image. The module is either the Wasm
// layer of an OCI artifact or the file plugin.wasm in the last layer.
func extractModule(img v1.Image, limit int64) ([]byte, error) {
	layers, err := img.Layers()
	if err != nil {
		return nil, err
	}
	if len(layers) == 0 {
		return nil, fmt.Errorf("%w: it has no layers", errNotPluginImage)
	}
	layer, packed := layers[len(layers)-1], true
	for _, l := range layers {
		if t, err := l.MediaType(); err == nil && t == moduleLayerType {
			layer = l
			packed = false
		}
	}
	if packed {
		if t, err := layer.MediaType(); err != nil || (t != types.OCILayer && t != types.DockerLayer) {
			return nil, fmt.Errorf("%w: its last layer has media type %s", errNotPluginImage, t)
		}
	}
	if size, err := layer.Size(); err == nil && size > limit+tarOverhead {
		return nil, &TooLargeError{limit}
	}
	r, err := layer.Compressed()
	if err != nil {
		return nil, err
	}
	defer func() { _ = r.Close() }()
	// The reader verifies the layer's digest only at its end, so read all of it
	// before unpacking anything.
	if !packed {
		return readLimited(r, limit)
	}
	blob, err := readLimited(r, limit+tarOverhead)
	if err != nil {
		return nil, err
	}
	return extractFromLayer(bytes.NewReader(blob), limit)
}
