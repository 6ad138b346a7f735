#!/usr/bin/env bash
# Regenerates the fixtures for constraints on certificate chains. Needs OpenSSL 3.0.
# root.crt and constrained-root.crt are the trust anchors. Each NAME.pem is a client's key, certificate and intermediates.
set -euo pipefail
cd "$(dirname "$0")"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
touch "$work/index"
cat >"$work/ca.cnf" <<END
[ca]
default_ca = it
[it]
database = $work/index
new_certs_dir = $work
rand_serial = yes
default_md = sha256
unique_subject = no
policy = any
[any]
organizationName = optional
commonName = optional
emailAddress = optional
END
ca='basicConstraints = critical, CA:TRUE'
leaf='basicConstraints = CA:FALSE'
hosts='nameConstraints = critical, permitted;DNS:example.com, permitted;IP:10.0.0.0/255.0.0.0'

# NAME SUBJECT ISSUER EXTENSIONS: self-signed if ISSUER is NAME. NAME.chain omits the root.
issue() {
    openssl genpkey -quiet -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out "$work/$1.key"
    local options=(-cert "$work/$3.crt")
    [ "$1" != "$3" ] || options=(-selfsign)
    printf '%s\n' "$4" >"$work/$1.ext"
    openssl req -new -key "$work/$1.key" -subj "$2" -out "$work/$1.csr"
    openssl ca -batch -notext -config "$work/ca.cnf" -keyfile "$work/$3.key" "${options[@]}" -extfile "$work/$1.ext" \
        -startdate 20260101000000Z -enddate 21200101000000Z -in "$work/$1.csr" -out "$work/$1.crt" 2>/dev/null
    if [ "$1" = "$3" ]; then touch "$work/$1.chain"; else cat "$work/$1.crt" "$work/$3.chain" >"$work/$1.chain"; fi
}

client() {
    issue "$@"
    cat "$work/$1.key" "$work/$1.chain" >"$1.pem"
}

issue root /CN=root root "$ca"
issue constrained-root /CN=constrained-root constrained-root "$ca"$'\n'"$hosts"
cp "$work/root.crt" "$work/constrained-root.crt" .

issue hosts /CN=hosts root "$ca"$'\n'"$hosts"
client name-inside /CN=a.example.com hosts "$leaf"
client name-outside /CN=a.example.org hosts "$leaf"
client address-inside /CN=10.1.2.3 hosts "$leaf"
client address-outside /CN=192.0.2.1 hosts "$leaf"
client not-a-host "/CN=Alice Smith" hosts "$leaf"
client outside-with-host /CN=a.example.org hosts 'subjectAltName = DNS:a.example.com'
client outside-with-address /CN=a.example.org hosts 'subjectAltName = IP:10.1.2.3'
client outside-of-anchor /CN=a.example.org constrained-root "$leaf"
client host-outside-of-anchor /CN=alice constrained-root 'subjectAltName = DNS:a.example.org'
issue mail /CN=mail root "$ca"$'\nnameConstraints = critical, permitted;email:example.com'
client mail-outside /CN=alice/emailAddress=alice@example.org mail "$leaf"

issue for-servers /CN=for-servers root "$ca"$'\nextendedKeyUsage = serverAuth'
client server-only-issuer /CN=alice for-servers 'extendedKeyUsage = clientAuth'
client server-only-leaf /CN=alice for-servers 'extendedKeyUsage = serverAuth'
issue directory /CN=directory root "$ca"$'\nnameConstraints = critical, permitted;dirName:names\n[names]\nO = example'
client directory-name /O=example/CN=alice directory "$leaf"
issue policy /CN=policy root "$ca"$'\npolicyConstraints = critical, inhibitPolicyMapping:0'
client policy-constraints /CN=alice policy "$leaf"
issuer=root
for level in 1 2 3 4 5 6 7; do
    issue "level-$level" "/CN=level-$level" "$issuer" "$ca"
    issuer=level-$level
done
client six-intermediates /CN=alice level-6 "$leaf"
client seven-intermediates /CN=alice level-7 "$leaf"
client large /CN=alice level-1 "subjectAltName = $(seq -s, -f 'DNS:host-%g.example.com' 200)"

# Chains that only claim to lead to the root.
for number in $(seq 100); do
    issue "false-$number" /CN=root "false-$number" "$ca"
done
client false-intermediates /CN=alice false-1 "$leaf"
cat "$work"/false-[0-9]*.crt >>false-intermediates.pem
client false-and-large /CN=alice false-1 "subjectAltName = $(yes DNS:a | head -15000 | paste -sd, || true)"
