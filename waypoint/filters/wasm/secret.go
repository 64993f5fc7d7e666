package wasm

import (
	"bytes"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"sync"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/structpb"

	udpav1 "github.com/cncf/xds/go/udpa/type/v1"
	xdsv3 "github.com/cncf/xds/go/xds/type/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	httpv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/wasm/v3"
	networkv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/wasm/v3"
)

// forAgent begins the names of variables in a plugin's environment that istiod writes for Istio's agent, which fetches the plugin's image. Here the waypoint
// does. No plugin sees them.
const forAgent = "ISTIO_META_"

// pullSecret is the one that has the credentials of the image's registry, in clear.
const pullSecret = forAgent + "WASM_IMAGE_PULL_SECRET"

// Secrets keeps the pull secrets of plugins' images, so that the configuration, which people can look at, has only their names. The zero value is ready for use, from any
// goroutine.
type Secrets struct {
	mu    sync.Mutex
	key   []byte
	known map[string]string
}

// hide keeps a secret and returns its name, which is the same for the same secret and tells nothing of it.
func (s *Secrets) hide(secret string) string {
	if secret == "" {
		return ""
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.known == nil {
		s.key, s.known = make([]byte, 32), map[string]string{}
		_, _ = rand.Read(s.key) // never fails
	}
	h := hmac.New(sha256.New, s.key)
	h.Write([]byte(secret))
	name := "hidden:" + hex.EncodeToString(h.Sum(nil)[:8])
	s.known[name] = secret
	return name
}

// find returns the secret of that name; empty: there is none.
func (s *Secrets) find(name string) string {
	if s == nil {
		return ""
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.known[name]
}

// Hide returns an extension (TypedExtensionConfig, serialised) with names in the place of secrets.
func (s *Secrets) Hide(extension []byte) []byte {
	if !bytes.Contains(extension, []byte(pullSecret)) {
		return extension
	}
	c := &corev3.TypedExtensionConfig{}
	if proto.Unmarshal(extension, c) != nil {
		return extension // it is refused, and shown by its size alone
	}
	plugin, err := c.GetTypedConfig().UnmarshalNew()
	if err != nil {
		return extension // likewise
	}
	hide := func(env map[string]string) {
		if secret, ok := env[pullSecret]; ok {
			env[pullSecret] = s.hide(secret)
		}
	}
	switch p := plugin.(type) {
	case *httpv3.Wasm:
		hide(p.GetConfig().GetVmConfig().GetEnvironmentVariables().GetKeyValues())
	case *networkv3.Wasm:
		hide(p.GetConfig().GetVmConfig().GetEnvironmentVariables().GetKeyValues())
	case *udpav1.TypedStruct:
		s.hideIn(p.GetValue())
	case *xdsv3.TypedStruct:
		s.hideIn(p.GetValue())
	}
	if c.TypedConfig, err = anypb.New(plugin); err != nil {
		return nil // rather nothing than a secret
	}
	clean, err := proto.MarshalOptions{Deterministic: true}.Marshal(c)
	if err != nil {
		return nil // likewise
	}
	return clean
}

// hideIn does the same where the configuration is JSON, in which names may be spelled in two ways.
func (s *Secrets) hideIn(c *structpb.Struct) {
	for name, v := range c.GetFields() {
		if name == pullSecret {
			c.Fields[name] = structpb.NewStringValue(s.hide(v.GetStringValue()))
		}
		s.hideIn(v.GetStructValue())
	}
}
