package istio

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"strconv"
	"strings"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	jwtv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/jwt_authn/v3"
	"google.golang.org/protobuf/types/known/durationpb"
	securityv1beta1 "istio.io/api/security/v1beta1"
)

// remoteJWKS returns the configuration with which Envoy fetches the keys for r.
// It returns nil if istiod provides the keys instead.
func (t *Target) remoteJWKS(r *securityv1beta1.JWTRule) *jwtv3.RemoteJwks {
	if t.JWKSFetch == FetchByIstiod || r.GetJwksUri() == "" {
		return nil
	}
	host, port, err := parseJWKSURI(r.GetJwksUri())
	if err == nil {
		_, err = t.lookupHost(host)
	}
	if err != nil && t.JWKSFetch == FetchHybrid {
		return nil
	}
	// If the host is not in the mesh, the cluster does not exist and all tokens
	// are rejected.
	timeout := r.GetTimeout()
	if timeout == nil {
		timeout = &durationpb.Duration{Seconds: 5}
	}
	return &jwtv3.RemoteJwks{
		HttpUri: &corev3.HttpUri{
			Uri: r.GetJwksUri(),
			HttpUpstreamType: &corev3.HttpUri_Cluster{
				Cluster: outboundCluster(host, uint32(port)),
			},
			Timeout: timeout,
		},
		CacheDuration: &durationpb.Duration{Seconds: 300},
	}
}

// errInvalidJWKSURI does not quote the URL, because a password in a malformed one cannot be found.
var errInvalidJWKSURI = errors.New("must be a valid http or https URL")

// parseJWKSURI returns the host and port of a jwksUri.
func parseJWKSURI(uri string) (host string, port int, err error) {
	u, err := url.Parse(uri)
	if err != nil {
		return "", 0, errInvalidJWKSURI
	}
	switch u.Scheme {
	case "http":
		port = 80
	case "https":
		port = 443
	default:
		return "", 0, errInvalidJWKSURI
	}
	if u.Port() != "" {
		if port, err = strconv.Atoi(u.Port()); err != nil {
			return "", 0, err
		}
	}
	return u.Hostname(), port, nil
}

// placeholderJWKS replaces a key set that istiod could not fetch. Its private
// key was discarded, so no token is valid.
const placeholderJWKS = `{
  "keys": [
    {
      "kty": "RSA",
      "e": "AQAB",
      "n": "0xObjM0UvS_oaazjpEYlAbwctEJ4L8pH3OuTb7qth7gUwqet-EzQB4dgFdvSdMgrLnSncQGRjpEYz3F3viIbH-3EN3TxSlPNviHxeOdyiBVfumN8dMxbLvVJUpfNOnvmMxJcl-8NNjAwcOjk4otSALaYgYYyOPyvKtgVdrQr-FoubWX4yrjxW-MJ2-7OBeepUUNOsVwGV23YX03sVkkyvY3otRflkBcY3_HKpBxJl9wk2GyOShN4_PNUF9-vwfnvOXMbCDX-w4PTef4geeb_GiT40YCKHTKMSPVanGRn5GExIWmki-mmqh94-mPTJyBR74ShspL3BxPZitDL574T1w"
    }
  ]
}`

// inlineJWKS returns the JSON Web Key Set to embed in the proxy configuration
// for the JWT rule r. It is either the rule's jwks field or the keys that
// istiod would fetch.
//
// If the fetch fails, inlineJWKS returns placeholderJWKS and adds a warning to
// a.Notes. For older istiod releases it returns an error instead, because their
// placeholder has a publicly known private key and lets anyone forge tokens.
func (a *Authentication) inlineJWKS(r sourcedJWTRule, t *Target) (string, error) {
	if keys := r.GetJwks(); keys != "" && (t.JWKSFetch == FetchByIstiod || r.GetJwksUri() == "") {
		return keys, nil
	}
	keys, err := t.fetchJWKS(r.JWTRule)
	if err == nil {
		return keys, nil
	}
	if !t.Version.hasUnforgeableFallbackJWKS() {
		return "", fmt.Errorf("jwksUri: %w; istiod %s then substitutes a key whose private key is public, so anyone can forge tokens; "+
			"put the keys in jwks, or upgrade to istiod 1.27.8, 1.28.5, 1.29.1, 1.30 or later",
			err, t.Version)
	}
	a.Notes = append(a.Notes, Note{r.parentResource.Namespace, r.parentResource.Name,
		fmt.Sprintf("%s: all tokens from issuer %q are rejected: %v", r.fieldPath, r.GetIssuer(), err)})
	return placeholderJWKS, nil
}

func (t *Target) fetchJWKS(r *securityv1beta1.JWTRule) (string, error) {
	uri := r.GetJwksUri()
	if t.JWKS == nil {
		return "", errors.New("the JWKS was not fetched")
	}
	if uri == "" {
		discovery := strings.TrimSuffix(r.GetIssuer(), "/") + "/.well-known/openid-configuration"
		body, err := t.JWKS(discovery)
		if err != nil {
			return "", fmt.Errorf("jwksUri is not set and OpenID discovery failed: %w", err)
		}
		var document struct {
			URI string `json:"jwks_uri"`
		}
		if err := json.Unmarshal([]byte(body), &document); err != nil || document.URI == "" {
			return "", fmt.Errorf("%s is not an OpenID discovery document with a jwks_uri", discovery)
		}
		uri = document.URI
	}
	return t.JWKS(uri)
}
