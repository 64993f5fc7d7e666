package admin

import (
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

	"github.com/gowaypoint/gowaypoint/internal/redact"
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
	// The headers for a collector or a provider are there to authenticate the
	// proxy, whatever their names.
	case *corev3.HttpService:
		for _, h := range m.GetRequestHeadersToAdd() {
			r.hideHeader(h.GetHeader())
		}
	case *corev3.GrpcService:
		for _, h := range m.GetInitialMetadata() {
			r.hideHeader(h)
		}
	case *extauthzv3.AuthorizationRequest:
		for _, h := range m.GetHeadersToAdd() {
			r.hideHeader(h)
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
		if public := redact.URL(value); public != value {
			return public + "?" + redactedText
		}
	case "path_prefix", "path_redirect", "prefix_rewrite", "substitution":
		return strings.ReplaceAll(redact.MaskCredentials(value), redact.Placeholder, redactedText)
	}
	return value
}

// An unmarkedRedactor hides values in place.
type unmarkedRedactor struct{ changed bool }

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
		switch h.GetHeaderMatchSpecifier().(type) {
		case nil, *routev3.HeaderMatcher_PresentMatch:
			continue
		}
		if redact.IsCredentialName(h.GetName()) {
			h.HeaderMatchSpecifier = &routev3.HeaderMatcher_StringMatch{StringMatch: hidden()}
		}
	}
	for _, q := range m.GetQueryParameters() {
		if q.GetStringMatch() != nil && redact.IsCredentialName(q.GetName()) {
			q.QueryParameterMatchSpecifier = &routev3.QueryParameterMatcher_StringMatch{StringMatch: hidden()}
		}
	}
	for _, c := range m.GetCookies() {
		if redact.IsCredentialName(c.GetName()) {
			c.StringMatch = hidden()
		}
	}
}

// signingKeyPattern matches a symmetric or private key, in a JWKS or in PEM.
var signingKeyPattern = regexp.MustCompile(`\b[kd]["']?\s*:|PRIVATE KEY`)

// hideSigningKeys hides a key set with which a reader could sign tokens. Public
// keys stay, so that conformance can compare them.
func (r *unmarkedRedactor) hideSigningKeys(keys *corev3.DataSource) {
	if signingKeyPattern.MatchString(keys.GetInlineString() + string(keys.GetInlineBytes())) {
		keys.Specifier = &corev3.DataSource_InlineString{InlineString: redactedText}
		r.changed = true
	}
}

func (r *unmarkedRedactor) hidePluginSettings(m *wasmv3.PluginConfig) {
	vm := m.GetVmConfig()
	for _, settings := range []*anypb.Any{m.GetConfiguration(), vm.GetConfiguration()} {
		if len(settings.GetValue()) > 0 {
			_ = settings.MarshalFrom(wrapperspb.String(redactedText)) // valid UTF-8 always encodes
			r.changed = true
		}
	}
	variables := vm.GetEnvironmentVariables().GetKeyValues()
	for name := range variables {
		isFromIstiod := name == "ISTIO_META_WASM_IMAGE_PULL_POLICY" || name == "ISTIO_META_WASM_PLUGIN_RESOURCE_VERSION"
		if !isFromIstiod {
			variables[name] = redactedText
			r.changed = true
		}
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
	case *structpb.Value_NumberValue, *structpb.Value_StructValue:
		isCredential = redact.IsCredentialSetting(name)
	}
	if isCredential {
		value.Kind = &structpb.Value_StringValue{StringValue: redactedText}
		r.changed = true
	}
}
