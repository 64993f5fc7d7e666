package jwtauthn

// status is what became of a token, or of a requirement. The numbers are those of Envoy's Status, which failed_status_in_metadata shows.
type status uint8

const (
	valid status = iota
	missing
	notYetValid
	expired
	badFormat
	badHeader
	badHeaderJSON
	badAlg
	unknownAlg
	badKid
	badPayload
	badPayloadJSON
	badIss
	badSub
	badIat
	iatRange
	badNbf
	nbfRange
	badExp
	expRange
	badJti
	badAud
	badSignature
	badEd25519
	unknownIssuer
	wrongAudience
	notVerified
	multipleTokens

	noValidKeys status = 31
	unknownKey  status = 32
	fetchFailed status = 40
)

// texts are Envoy's, which clients get as the body and which stand in the response code details.
var texts = [...]string{
	valid:          "OK",
	missing:        "Jwt is missing",
	notYetValid:    "Jwt not yet valid",
	expired:        "Jwt is expired",
	badFormat:      "Jwt is not in the form of Header.Payload.Signature with two dots and 3 sections",
	badHeader:      "Jwt header is an invalid Base64url encoded",
	badHeaderJSON:  "Jwt header is an invalid JSON",
	badAlg:         "Jwt header [alg] field is required and must be a string",
	unknownAlg:     "Jwt header [alg] is not supported",
	badKid:         "Jwt header [kid] field is not a string",
	badPayload:     "Jwt payload is an invalid Base64url encoded",
	badPayloadJSON: "Jwt payload is an invalid JSON",
	badIss:         "Jwt payload [iss] field is not a string",
	badSub:         "Jwt payload [sub] field is not a string",
	badIat:         "Jwt payload [iat] field is not an integer",
	iatRange:       "Jwt payload [iat] field is not a positive 64 bit integer",
	badNbf:         "Jwt payload [nbf] field is not an integer",
	nbfRange:       "Jwt payload [nbf] field is not a positive 64 bit integer",
	badExp:         "Jwt payload [exp] field is not an integer",
	expRange:       "Jwt payload [exp] field is not a positive 64 bit integer",
	badJti:         "Jwt payload [jti] field is not a string",
	badAud:         "Jwt payload [aud] field is not a string or string list",
	badSignature:   "Jwt signature is an invalid Base64url encoded",
	badEd25519:     "Jwt ED25519 signature is wrong length",
	unknownIssuer:  "Jwt issuer is not configured",
	wrongAudience:  "Audiences in Jwt are not allowed",
	notVerified:    "Jwt verification fails",
	multipleTokens: "Found multiple Jwt tokens",
	noValidKeys:    "Jwks doesn't have any valid public key",
	unknownKey:     "Jwks doesn't have key to match kid or alg from Jwt",
	fetchFailed:    "Jwks remote fetch is failed",
}

func (s status) String() string { return texts[s] }
