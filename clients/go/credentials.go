package ddq

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"unicode/utf8"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
)

const (
	tokenMaxKiB = 64
	pemMaxKiB   = 4096
)

func (o *Options) configHasAuthorities() bool {
	return o.TLSConfig != nil && o.TLSConfig.RootCAs != nil
}

func (o *Options) configHasCertificate() bool {
	return o.TLSConfig != nil && (len(o.TLSConfig.Certificates) > 0 || o.TLSConfig.GetClientCertificate != nil)
}

func (o *Options) transport() (credentials.TransportCredentials, error) {
	switch {
	case o.TLSKey != "" && o.TLSCert == "":
		return nil, errors.New("ddq: TLSKey is set without TLSCert; set the certificate too")
	case o.TLSCA != "" && o.configHasAuthorities():
		return nil, errors.New("ddq: both TLSCA and TLSConfig.RootCAs are set; set only one")
	case o.TLSCert != "" && o.configHasCertificate():
		return nil, errors.New("ddq: both TLSCert and a certificate in TLSConfig are set; set only one")
	case !o.TLS:
		return insecure.NewCredentials(), nil
	}
	config := cmp.Or(o.TLSConfig.Clone(), &tls.Config{})
	if o.TLSCA != "" {
		pem, err := readText(o.TLSCA, pemMaxKiB)
		if err != nil {
			return nil, fmt.Errorf("ddq: TLSCA: %w", err)
		}
		if config.RootCAs = x509.NewCertPool(); !config.RootCAs.AppendCertsFromPEM([]byte(pem)) {
			return nil, fmt.Errorf("ddq: TLSCA %s has no certificate; give a PEM file", o.TLSCA)
		}
	}
	if o.TLSCert != "" {
		config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			cert, certErr := readText(o.TLSCert, pemMaxKiB)
			key, keyErr := readText(cmp.Or(o.TLSKey, o.TLSCert), pemMaxKiB)
			pair, err := tls.X509KeyPair([]byte(cert), []byte(key))
			return &pair, cmp.Or(certErr, keyErr, err)
		}
		if _, err := config.GetClientCertificate(nil); err != nil {
			return nil, fmt.Errorf("ddq: TLSCert %s and TLSKey %s: %w", o.TLSCert, cmp.Or(o.TLSKey, o.TLSCert), err)
		}
	}
	return credentials.NewTLS(config), nil
}

func (o *Options) token(to target) (*token, error) {
	t := &token{file: o.TokenFile, needsTLS: !o.PlainToken && !to.isLoopback()}
	switch {
	case o.Token == "" && o.TokenFile == "":
		return &token{}, nil
	case o.Token != "" && o.TokenFile != "":
		return nil, errors.New("ddq: both Token and TokenFile are set; set only one")
	case t.needsTLS && !o.TLS:
		return nil, fmt.Errorf("ddq: the token would be sent to %s unencrypted; set TLS or TLSCA, "+
			"or PlainToken if the network encrypts it", o.Address)
	case o.TokenFile != "":
		return t, t.read()
	}
	return t, t.set(o.Token)
}

// token implements credentials.PerRPCCredentials.
type token struct {
	file     string
	value    atomic.Value
	needsTLS bool
}

// RequireTransportSecurity protects the token from a dial option that turns TLS off.
func (t *token) RequireTransportSecurity() bool { return t.needsTLS }

// GetRequestMetadata runs before any token source of the dial options.
func (t *token) GetRequestMetadata(ctx context.Context, _ ...string) (map[string]string, error) {
	beginTokenWait(ctx)
	if value := t.reload(); value != "" {
		return map[string]string{"authorization": "Bearer " + value}, nil
	}
	return nil, nil
}

func (t *token) latest() string {
	value, _ := t.value.Load().(string)
	return value
}

func (t *token) reload() string {
	if t.file != "" {
		_ = t.read() // The last token stays while the file is being replaced.
	}
	return t.latest()
}

func (t *token) read() error {
	text, err := readText(t.file, tokenMaxKiB)
	if err != nil {
		return fmt.Errorf("ddq: TokenFile: %w", err)
	}
	return t.set(text)
}

func (t *token) set(text string) error {
	text = strings.TrimSpace(text)
	if text == "" || strings.ContainsFunc(text, func(r rune) bool { return r <= ' ' || r > '~' }) {
		return fmt.Errorf("ddq: %s has no token; give one line, as ddq token create prints it", cmp.Or(t.file, "Token"))
	}
	t.value.Store(text)
	return nil
}

// readText reads UTF-8 without its byte order marks; concatenated PEM files can have several.
func readText(path string, maxKiB int) (string, error) {
	file, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer file.Close()
	data, err := io.ReadAll(io.LimitReader(file, int64(maxKiB)<<10+1))
	switch {
	case err != nil:
		return "", err
	case len(data) > maxKiB<<10:
		return "", fmt.Errorf("%s is larger than %d KiB; check that it is the right file", path, maxKiB)
	case !utf8.Valid(data) || slices.Contains(data, 0):
		return "", fmt.Errorf("%s is not UTF-8 text; save it as UTF-8, and a certificate or key as PEM", path)
	}
	return strings.ReplaceAll(string(data), "\ufeff", ""), nil
}
