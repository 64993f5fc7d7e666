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

// takeHTTP and takeGRPC are collectors: they take whatever is reported.
func serveHTTPCollector(l net.Listener) error {
	return serveHTTP(l, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusAccepted) })
}

func serveGRPCCollector(l net.Listener) error {
	return grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
		method, _ := grpc.MethodFromServerStream(stream)
		for {
			if err := stream.RecvMsg(&emptypb.Empty{}); err != nil {
				return nil //nolint:nilerr // the waypoint has ended the stream
			}
			if strings.HasSuffix(method, "/Export") { // a single question
				return stream.SendMsg(&emptypb.Empty{})
			}
		}
	})).Serve(l)
}

// signer is the issuer of the tokens.
var issuerKey = sync.OnceValues(func() (*ecdsa.PrivateKey, error) {
	return ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
})

// keys serves the public half of its key.
func serveJWKS(l net.Listener) error {
	key, err := issuerKey()
	if err != nil {
		return err
	}
	return serveHTTP(l, func(w http.ResponseWriter, _ *http.Request) {
		set := jose.JSONWebKeySet{
			Keys: []jose.JSONWebKey{{Key: key.Public(), KeyID: "k", Algorithm: "ES256", Use: "sig"}},
		}
		_ = json.NewEncoder(w).Encode(set) // a waypoint that has gone needs no keys
	})
}

// token is one that is good for an hour.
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
