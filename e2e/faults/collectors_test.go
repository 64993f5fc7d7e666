package faults

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"encoding/json"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/go-jose/go-jose/v4"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/emptypb"
)

// serveHTTPCollector runs an HTTP telemetry collector that accepts and discards
// every report.
func serveHTTPCollector(l net.Listener) error {
	return serveHTTP(l, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusAccepted) })
}

func serveGRPCCollector(l net.Listener) error {
	return grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
		method, _ := grpc.MethodFromServerStream(stream)
		for {
			if err := stream.RecvMsg(&emptypb.Empty{}); err != nil {
				return nil //nolint:nilerr // the waypoint closed the stream
			}
			if strings.HasSuffix(method, "/Export") { // a unary call
				return stream.SendMsg(&emptypb.Empty{})
			}
		}
	})).Serve(l)
}

// issuerKey returns the private key that signs the test JWTs.
var issuerKey = sync.OnceValues(func() (*ecdsa.PrivateKey, error) {
	return ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
})

// serveJWKS serves the public key of issuerKey as a JWKS.
func serveJWKS(l net.Listener) error {
	key, err := issuerKey()
	if err != nil {
		return err
	}
	return serveHTTP(l, func(w http.ResponseWriter, _ *http.Request) {
		set := jose.JSONWebKeySet{
			Keys: []jose.JSONWebKey{{Key: key.Public(), KeyID: "k", Algorithm: "ES256", Use: "sig"}},
		}
		_ = json.NewEncoder(w).Encode(set) // the waypoint may have disconnected
	})
}

// newJWT returns a signed JWT that is valid for one hour.
func newJWT() (string, error) {
	key, err := issuerKey()
	if err != nil {
		return "", err
	}
	s, err := jose.NewSigner(jose.SigningKey{Algorithm: jose.ES256, Key: jose.JSONWebKey{Key: key, KeyID: "k"}}, nil)
	if err != nil {
		return "", err
	}
	claims, err := json.Marshal(map[string]any{
		"iss": "issuer@example", "sub": "somebody", "exp": time.Now().Add(time.Hour).Unix(),
	})
	if err != nil {
		return "", err
	}
	signed, err := s.Sign(claims)
	if err != nil {
		return "", err
	}
	return signed.CompactSerialize()
}
