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
const agentEnvPrefix = "ISTIO_META_"

// pullSecret is the one that has the credentials of the image's registry, in clear.
const pullSecretEnv = agentEnvPrefix + "WASM_IMAGE_PULL_SECRET"

// Secrets keeps the pull secrets of plugins' images, so that the configuration, which people can look at, has only their names. The zero value is ready for use, from any
// goroutine.
type Secrets struct {
	mu      sync.Mutex
	hmacKey []byte
	byName  map[string]string
}

// hide keeps a secret and returns its name, which is the same for the same secret and tells nothing of it.
func (s *Secrets) store(secret string) string {
	if secret == "" {
		return ""
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.byName == nil {
		s.hmacKey, s.byName = make([]byte, 32), map[string]string{}
		_, _ = rand.Read(s.hmacKey) // never fails
	}
	h := hmac.New(sha256.New, s.hmacKey)
	h.Write([]byte(secret))
	name := "hidden:" + hex.EncodeToString(h.Sum(nil)[:8])
	s.byName[name] = secret
	return name
}

// find returns the secret of that name; empty: there is none.
func (s *Secrets) lookup(name string) string {
	if s == nil {
		return ""
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.byName[name]
}

// Hide returns an extension (TypedExtensionConfig, serialised) with names in the place of secrets.
func (s *Secrets) Redact(extension []byte) []byte {
	if !bytes.Contains(extension, []byte(pullSecretEnv)) {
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
		if secret, ok := env[pullSecretEnv]; ok {
			env[pullSecretEnv] = s.store(secret)
		}
	}
	switch p := plugin.(type) {
	case *httpv3.Wasm:
		hide(p.GetConfig().GetVmConfig().GetEnvironmentVariables().GetKeyValues())
	case *networkv3.Wasm:
		hide(p.GetConfig().GetVmConfig().GetEnvironmentVariables().GetKeyValues())
	case *udpav1.TypedStruct:
		s.redactStruct(p.GetValue())
	case *xdsv3.TypedStruct:
		s.redactStruct(p.GetValue())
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
func (s *Secrets) redactStruct(c *structpb.Struct) {
	for name, v := range c.GetFields() {
		if name == pullSecretEnv {
			c.Fields[name] = structpb.NewStringValue(s.store(v.GetStringValue()))
		}
		s.redactStruct(v.GetStructValue())
	}
}
