package jwtverify

// A Status is the result of verifying a token or evaluating a
// requirement. The numeric values equal those of Envoy's Status, because
// failed_status_in_metadata exposes them.
type Status uint8

// These are the statuses. [Status.String] describes each.
const (
	StatusValid Status = iota
	StatusTokenMissing
	StatusNotYetValid
	StatusExpired
	StatusBadFormat
	StatusBadHeaderBase64
	StatusBadHeaderJSON
	StatusBadAlg
	StatusUnknownAlg
	StatusBadKid
	StatusBadPayloadBase64
	StatusBadPayloadJSON
	StatusBadIss
	StatusBadSub
	StatusBadIat
	StatusIatOutOfRange
	StatusBadNbf
	StatusNbfOutOfRange
	StatusBadExp
	StatusExpOutOfRange
	StatusBadJti
	StatusBadAud
	StatusBadSignatureBase64
	StatusBadEd25519Length
	StatusUnknownIssuer
	StatusWrongAudience
	StatusVerificationFailed
	StatusMultipleTokens

	StatusNoValidKeys     Status = 31
	StatusUnknownKey      Status = 32
	StatusJWKSFetchFailed Status = 40

	// StatusTooLarge is beyond the values of Envoy, which has no such limit.
	StatusTooLarge Status = 100
)

// statusMessages holds Envoy's message for each status. The message is sent as
// the response body and appears in the response code details.
var statusMessages = [...]string{
	StatusValid:              "OK",
	StatusTokenMissing:       "Jwt is missing",
	StatusNotYetValid:        "Jwt not yet valid",
	StatusExpired:            "Jwt is expired",
	StatusBadFormat:          "Jwt is not in the form of Header.Payload.Signature with two dots and 3 sections",
	StatusBadHeaderBase64:    "Jwt header is an invalid Base64url encoded",
	StatusBadHeaderJSON:      "Jwt header is an invalid JSON",
	StatusBadAlg:             "Jwt header [alg] field is required and must be a string",
	StatusUnknownAlg:         "Jwt header [alg] is not supported",
	StatusBadKid:             "Jwt header [kid] field is not a string",
	StatusBadPayloadBase64:   "Jwt payload is an invalid Base64url encoded",
	StatusBadPayloadJSON:     "Jwt payload is an invalid JSON",
	StatusBadIss:             "Jwt payload [iss] field is not a string",
	StatusBadSub:             "Jwt payload [sub] field is not a string",
	StatusBadIat:             "Jwt payload [iat] field is not an integer",
	StatusIatOutOfRange:      "Jwt payload [iat] field is not a positive 64 bit integer",
	StatusBadNbf:             "Jwt payload [nbf] field is not an integer",
	StatusNbfOutOfRange:      "Jwt payload [nbf] field is not a positive 64 bit integer",
	StatusBadExp:             "Jwt payload [exp] field is not an integer",
	StatusExpOutOfRange:      "Jwt payload [exp] field is not a positive 64 bit integer",
	StatusBadJti:             "Jwt payload [jti] field is not a string",
	StatusBadAud:             "Jwt payload [aud] field is not a string or string list",
	StatusBadSignatureBase64: "Jwt signature is an invalid Base64url encoded",
	StatusBadEd25519Length:   "Jwt ED25519 signature is wrong length",
	StatusUnknownIssuer:      "Jwt issuer is not configured",
	StatusWrongAudience:      "Audiences in Jwt are not allowed",
	StatusVerificationFailed: "Jwt verification fails",
	StatusMultipleTokens:     "Found multiple Jwt tokens",
	StatusNoValidKeys:        "Jwks doesn't have any valid public key",
	StatusUnknownKey:         "Jwks doesn't have key to match kid or alg from Jwt",
	StatusJWKSFetchFailed:    "Jwks remote fetch is failed",
	StatusTooLarge:           "Jwt is larger than 128 KiB",
}

// String returns Envoy's message for s.
func (s Status) String() string { return statusMessages[s] }
