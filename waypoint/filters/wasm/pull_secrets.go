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

// agentEnvPrefix starts the names of the plugin environment variables that
// istiod sets for Istio's agent, which fetches plugin images for Envoy. This
// proxy fetches the images itself. The variables are not passed to plugins.
const agentEnvPrefix = "ISTIO_META_"

// pullSecretEnv is the environment variable that holds the credentials for the
// image's registry, in plain text.
const pullSecretEnv = agentEnvPrefix + "WASM_IMAGE_PULL_SECRET"

// Secrets stores the pull secrets of plugin images, so that the configuration,
// which operators can inspect, contains only opaque names for them. The zero
// value is ready to use. It is safe for concurrent use.
type Secrets struct {
	mu            sync.Mutex
	hmacKey       []byte
	secretsByName map[string]string
}

// store stores a secret and returns its name. The same secret always gets the
// same name, and the name reveals nothing about the secret.
func (s *Secrets) store(secret string) string {
	if secret == "" {
		return ""
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.secretsByName == nil {
		s.hmacKey = make([]byte, 32)
		s.secretsByName = map[string]string{}
		_, _ = rand.Read(s.hmacKey) // never fails
	}
	h := hmac.New(sha256.New, s.hmacKey)
	h.Write([]byte(secret))
	name := "hidden:" + hex.EncodeToString(h.Sum(nil)[:8])
	s.secretsByName[name] = secret
	return name
}

// pullSecretByName returns the secret with the given name, or "" if there is
// none.
func (s *Secrets) pullSecretByName(name string) string {
	if s == nil {
		return ""
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.secretsByName[name]
}

// Redact stores the pull secret in extension, a serialized
// TypedExtensionConfig, and returns the extension with the secret replaced by
// its name.
func (s *Secrets) Redact(extension []byte) []byte {
	if !bytes.Contains(extension, []byte(pullSecretEnv)) {
		return extension
	}
	c := &corev3.TypedExtensionConfig{}
	if proto.Unmarshal(extension, c) != nil {
		// An invalid extension is rejected later, and only its size is shown.
		return extension
	}
	plugin, err := c.GetTypedConfig().UnmarshalNew()
	if err != nil {
		return extension // rejected later, as above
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
		return nil // do not risk leaking the secret
	}
	clean, err := proto.MarshalOptions{Deterministic: true}.Marshal(c)
	if err != nil {
		return nil // do not risk leaking the secret
	}
	return clean
}

// redactStruct replaces pull secrets with their names in a configuration given
// as JSON. It searches all nested structs, because JSON field names have two
// spellings.
func (s *Secrets) redactStruct(c *structpb.Struct) {
	for name, v := range c.GetFields() {
		if name == pullSecretEnv {
			c.Fields[name] = structpb.NewStringValue(s.store(v.GetStringValue()))
		}
		s.redactStruct(v.GetStructValue())
	}
}
