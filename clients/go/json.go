package ddq

import (
	"bytes"
	"context"
	"encoding"
	"encoding/base64"
	jsonv1 "encoding/json"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"math"
	"reflect"
	"slices"
	"strings"
)

// JSONTask returns a task whose payload is the value in JSON, for a [JSONHandler] of the same type.
func JSONTask[T any](value T) (Task, error) {
	payload, err := jsonv1.Marshal(value)
	if err != nil {
		return Task{}, fmt.Errorf("ddq: payload: %w", err)
	}
	return Task{Payload: payload}, nil
}

// JSONHandler returns a handler that decodes the payload with encoding/json. A task whose payload
// does not decode becomes a dead letter at once, since a retry would fail in the same way.
//
// A []byte may be standard base64, as Go writes it, or URL-safe base64, as Python and TypeScript do.
// A type with its own UnmarshalJSON gets its JSON unchanged. In an any, an integer from 2^53 on is an
// [encoding/json.Number], because a float64 would round it.
func JSONHandler[T any](handler func(ctx context.Context, job *Job, payload T) error) Handler {
	if handler == nil {
		return nil // for Work to reject
	}
	return func(ctx context.Context, job *Job) error {
		payload, err := decodeJSON[T](job.Payload)
		if err != nil {
			return DeadLetter(fmt.Errorf("the payload is not JSON for %v: %w", reflect.TypeFor[T](), err))
		}
		return handler(ctx, job, payload)
	}
}

func decodeJSON[T any](encoded []byte) (T, error) {
	var value T
	err := json.Unmarshal(encoded, &value, plainBytes)
	if isBase64Error(err) {
		return decodeNamedBytes[T](encoded)
	}
	return value, err
}

func isBase64Error(err error) bool {
	_, found := errors.AsType[base64.CorruptInputError](err)
	return found
}

// Only a function for all types can match a named type of bytes. Few payloads get it, because it is slow.
var (
	plainBytes = reading(json.UnmarshalFromFunc(readBytes))
	namedBytes = reading(json.UnmarshalFromFunc(readNamedBytes))
)

func reading(forBytes *json.Unmarshalers) json.Options {
	return json.JoinOptions(
		jsonv1.DefaultOptionsV1(),
		json.WithUnmarshalers(json.JoinUnmarshalers(forBytes, json.UnmarshalFromFunc(readNumber))),
	)
}

func decodeNamedBytes[T any](encoded []byte) (value T, err error) {
	defer func() {
		// json cannot pass an unexported embedded struct with a name in its tag to readNamedBytes.
		// A panic of the application's own UnmarshalJSON happens again.
		if recover() != nil {
			value, err = decodeRespelling[T](encoded)
		}
	}()
	err = json.Unmarshal(encoded, &value, namedBytes)
	return value, err
}

// decodeRespelling rewrites each rejected value in standard base64. That takes one pass per value.
func decodeRespelling[T any](encoded []byte) (T, error) {
	for start := int64(-1); ; {
		var value T
		err := json.Unmarshal(encoded, &value, plainBytes, jsonv1.ReportErrorsWithLegacySemantics(false))
		rejected, found := errors.AsType[*json.SemanticError](err)
		if !found || !isBase64Error(err) || rejected.ByteOffset <= start {
			return value, err
		}
		start = rejected.ByteOffset
		decoder, data := jsontext.NewDecoder(bytes.NewReader(encoded[start:])), reflect.New(rejected.GoType)
		if readNamedBytes(decoder, data.Interface()) != nil {
			return value, err
		}
		standard := fmt.Appendf(nil, "%q", base64.StdEncoding.EncodeToString(data.Elem().Bytes()))
		encoded = slices.Concat(encoded[:start], standard, encoded[start+decoder.InputOffset():])
	}
}

// readNumber reads a number as a float64, unless it is an integer that a float64 may round.
func readNumber(decoder *jsontext.Decoder, value *any) error {
	if decoder.PeekKind() != jsontext.KindNumber || reflect.ValueOf(*value).Kind() == reflect.Pointer {
		return errors.ErrUnsupported
	}
	text, err := decoder.ReadValue()
	if err != nil {
		return err
	}
	number := jsonv1.Number(text)
	float, err := number.Float64()
	if math.Abs(float) >= 1<<53 && !bytes.ContainsAny(text, ".eE") {
		*value = number
		return nil
	}
	*value = float
	return err
}

var toStandardAlphabet = strings.NewReplacer("-", "+", "_", "/")

// readBytes reads base64 in either alphabet, with or without padding.
func readBytes(decoder *jsontext.Decoder, data *[]byte) error {
	if decoder.PeekKind() != jsontext.KindString {
		return errors.ErrUnsupported
	}
	token, err := decoder.ReadToken()
	if err != nil {
		return err
	}
	text, alphabet := toStandardAlphabet.Replace(token.String()), base64.RawStdEncoding
	if strings.Contains(text, "=") {
		alphabet = base64.StdEncoding
	}
	if *data, err = alphabet.DecodeString(text); err != nil {
		return fmt.Errorf("%s: %v", decoder.StackPointer(), err) // Not wrapped: a second pass cannot help.
	}
	return nil
}

func readNamedBytes(decoder *jsontext.Decoder, pointer any) error {
	switch pointer.(type) {
	case json.Unmarshaler, json.UnmarshalerFrom, encoding.TextUnmarshaler:
		return errors.ErrUnsupported
	}
	value := reflect.ValueOf(pointer).Elem()
	if value.Kind() != reflect.Slice || value.Type().Elem().Kind() != reflect.Uint8 {
		return errors.ErrUnsupported
	}
	var data []byte
	err := readBytes(decoder, &data)
	if err == nil {
		value.SetBytes(data)
	}
	return err
}
