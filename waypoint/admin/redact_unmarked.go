package admin

import (
	"cmp"
	"encoding/json/v2"
	"regexp"
	"strings"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	extauthzv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_authz/v3"
	jwtv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/jwt_authn/v3"
	wasmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/wasm/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/structpb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/gowaypoint/gowaypoint/authz/x/jwtrule"
	"github.com/gowaypoint/gowaypoint/internal/shared/plural"
	"github.com/gowaypoint/gowaypoint/internal/shared/redact"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callerlimit"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/wasm"
)

// This file redacts the credentials that Envoy's protos do not mark as sensitive.
// Each leaves redactedText, so that a reader of the dump knows what it lacks.

// Redact changes m as /config_dump does, so that it can be compared with a dump.
func Redact(m proto.Message) { redactMessage(m.ProtoReflect(), false) }

// redactUnmarked redacts the credentials that only m's type reveals, and reports
// whether it changed anything. The caller visits the nested messages.
func redactUnmarked(m proto.Message) (changed bool) {
	var r unmarkedRedactor
	switch m := m.(type) {
	case *corev3.HeaderValue:
		if redact.HoldsCredential(m.GetKey(), m.GetValue()+string(m.GetRawValue())) {
			r.hideHeader(m)
		}
	// The headers for a collector or a provider often authenticate the proxy,
	// whatever their names.
	case *corev3.HttpService:
		for _, h := range m.GetRequestHeadersToAdd() {
			r.hideServiceHeader(h.GetHeader())
		}
	case *corev3.GrpcService:
		for _, h := range m.GetInitialMetadata() {
			r.hideServiceHeader(h)
		}
	case *extauthzv3.AuthorizationRequest:
		for _, h := range m.GetHeadersToAdd() {
			r.hideServiceHeader(h)
		}
	case *routev3.RouteMatch:
		r.hideConditions(m)
	case *jwtv3.JwtProvider:
		r.hideSigningKeys(m.GetLocalJwks())
	case *wasmv3.PluginConfig:
		r.hidePluginSettings(m)
	case *structpb.Struct:
		for name, value := range m.GetFields() {
			r.hideSetting(name, value)
		}
	}
	return r.changed
}

// redactUnmarkedString returns value, which is that of the string field fd,
// without its credentials.
func redactUnmarkedString(fd protoreflect.FieldDescriptor, value string) string {
	switch fd.Name() {
	case "access_token", "authorization_token", "google_refresh_token", "json_key":
		return redactedText
	case "uri", "collector_endpoint":
		if redact.URLHoldsCredential(value) {
			return redact.URL(value) + "?" + redactedText
		}
	case "path_prefix", "path_redirect", "prefix_rewrite", "substitution":
		// HoldsCredential does not look inside a nested URL.
		if redact.HoldsCredential("", value) || redact.URLHoldsCredential(value) || strings.Contains(value, "%") {
			return strings.ReplaceAll(redact.MaskCredentials(value), redact.Placeholder, redactedText)
		}
	}
	return value
}

// An unmarkedRedactor hides values in place.
type unmarkedRedactor struct{ changed bool }

func (r *unmarkedRedactor) hideServiceHeader(h *corev3.HeaderValue) {
	if redact.MayHoldCredential(h.GetKey(), h.GetValue()+string(h.GetRawValue())) {
		r.hideHeader(h)
	}
}

func (r *unmarkedRedactor) hideHeader(h *corev3.HeaderValue) {
	if h.GetValue() != "" {
		h.Value = redactedText
		r.changed = true
	}
	if len(h.GetRawValue()) > 0 {
		h.RawValue = []byte(redactedText)
		r.changed = true
	}
}

// hideConditions hides the credentials that a route compares. Those of a policy
// stay, because conformance proves that they equal the manifests'.
func (r *unmarkedRedactor) hideConditions(m *routev3.RouteMatch) {
	hidden := func() *matcherv3.StringMatcher {
		r.changed = true
		return &matcherv3.StringMatcher{MatchPattern: &matcherv3.StringMatcher_Exact{Exact: redactedText}}
	}
	for _, h := range m.GetHeaders() {
		if headerMatcherHoldsCredential(h) {
			h.HeaderMatchSpecifier = &routev3.HeaderMatcher_StringMatch{StringMatch: hidden()}
		}
	}
	for _, q := range m.GetQueryParameters() {
		if matcherHoldsCredential(q.GetName(), q.GetStringMatch()) {
			q.QueryParameterMatchSpecifier = &routev3.QueryParameterMatcher_StringMatch{StringMatch: hidden()}
		}
	}
	for _, c := range m.GetCookies() {
		if matcherHoldsCredential(c.GetName(), c.GetStringMatch()) {
			c.StringMatch = hidden()
		}
	}
}

func headerMatcherHoldsCredential(h *routev3.HeaderMatcher) bool {
	switch m := h.GetHeaderMatchSpecifier().(type) {
	case nil, *routev3.HeaderMatcher_PresentMatch:
		return false
	case *routev3.HeaderMatcher_StringMatch:
		return matcherHoldsCredential(h.GetName(), m.StringMatch)
	}
	return redact.IsCredentialName(h.GetName()) // a deprecated form, which only an EnvoyFilter can have
}

// matcherHoldsCredential reports whether m compares the named header, parameter or
// cookie with a credential.
func matcherHoldsCredential(name string, m *matcherv3.StringMatcher) bool {
	if !redact.IsCredentialName(name) {
		return false
	}
	if regex := m.GetSafeRegex(); regex != nil {
		return redact.RegexHoldsCredential(name, regex.GetRegex())
	}
	return redact.HoldsCredential(name, cmp.Or(m.GetExact(), m.GetPrefix(), m.GetSuffix(), m.GetContains()))
}

// signingKeyPattern matches a symmetric or private key, in a JWKS or in PEM.
var signingKeyPattern = regexp.MustCompile(`\b[kd]["']?\s*:|PRIVATE KEY`)

// hideSigningKeys hides a key set with which a reader could sign tokens. Public
// keys stay, so that conformance can compare them.
func (r *unmarkedRedactor) hideSigningKeys(keys *corev3.DataSource) {
	jwks := keys.GetInlineString() + string(keys.GetInlineBytes())
	if !signingKeyPattern.MatchString(jwks) {
		return
	}
	// The number shows a key that was never revoked. Unlike a digest, it confirms no guess.
	shown := redactedText
	if n := countKeys(jwks); n > 0 {
		shown += " " + plural.Count(n, "key", "keys")
	}
	keys.Specifier = &corev3.DataSource_InlineString{InlineString: shown}
	r.changed = true
}

// countKeys returns the number of keys in a JSON Web Key Set, or 0 if it is malformed.
// Entries with the same secret count once, so that a repeated one cannot hide another.
func countKeys(jwks string) int {
	var set struct {
		Keys []struct {
			Type   string `json:"kty"`
			Secret string `json:"k"`
		} `json:"keys"`
	}
	if json.Unmarshal([]byte(jwks), &set) != nil {
		return 0
	}

	others := 0
	secrets := map[string]bool{}
	for _, key := range set.Keys {
		secret, isValid := jwtrule.DecodeSegment(key.Secret)
		if key.Type == "oct" && isValid {
			secrets[string(secret)] = true
		} else {
			others++
		}
	}
	return len(secrets) + others
}

func (r *unmarkedRedactor) hidePluginSettings(m *wasmv3.PluginConfig) {
	vm := m.GetVmConfig()
	shown := redactedText
	var settings wrapperspb.StringValue
	name, _ := wasm.ExtensionName(m)
	if name == callerlimit.Name && m.GetConfiguration().UnmarshalTo(&settings) == nil {
		shown = callerlimit.RedactConfig(settings.GetValue())
	}
	r.replaceSettings(m.GetConfiguration(), shown)
	r.replaceSettings(vm.GetConfiguration(), redactedText)
	variables := vm.GetEnvironmentVariables().GetKeyValues()
	for name := range variables {
		isFromIstiod := name == "ISTIO_META_WASM_IMAGE_PULL_POLICY" || name == "ISTIO_META_WASM_PLUGIN_RESOURCE_VERSION"
		if !isFromIstiod {
			variables[name] = redactedText
			r.changed = true
		}
	}
}

// replaceSettings replaces a plugin's settings with text, if it has any.
func (r *unmarkedRedactor) replaceSettings(settings *anypb.Any, text string) {
	if len(settings.GetValue()) > 0 {
		_ = settings.MarshalFrom(wrapperspb.String(text)) // valid UTF-8 always encodes
		r.changed = true
	}
}

// hideSetting hides a credential in free-form metadata. A boolean or null cannot
// be one.
func (r *unmarkedRedactor) hideSetting(name string, value *structpb.Value) {
	isCredential := false
	switch kind := value.GetKind().(type) {
	case *structpb.Value_ListValue:
		for _, element := range kind.ListValue.GetValues() {
			r.hideSetting(name, element)
		}
	case *structpb.Value_StringValue:
		isCredential = redact.HoldsCredential(name, kind.StringValue)
	case *structpb.Value_NumberValue:
		isCredential = redact.IsCredentialSetting(name)
	case *structpb.Value_StructValue:
		isCredential = redact.IsCredentialSetting(name) && membersHoldCredential(name, kind.StructValue)
	}
	if isCredential {
		value.Kind = &structpb.Value_StringValue{StringValue: redactedText}
		r.changed = true
	}
}

// membersHoldCredential reports whether an object with the name of a credential holds
// one. In a JSON log format, its members only copy the request's values.
func membersHoldCredential(name string, object *structpb.Struct) bool {
	for _, member := range object.GetFields() {
		text, isText := member.GetKind().(*structpb.Value_StringValue)
		if !isText || redact.HoldsCredential(name, text.StringValue) {
			return true
		}
	}
	return false
}
