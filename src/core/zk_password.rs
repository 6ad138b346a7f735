//! ZooKeeper's session passwords, which are derived from the session id and are not secret.

/// Returns the password that every ZooKeeper assigns to session `id`: 16 bytes from
/// `java.util.Random`, seeded with the id and a constant.
pub fn password(id: i64) -> [u8; 16] {
    const SECRET: u64 = 0xb341_5c00;
    const MULTIPLIER: u64 = 0x5_deec_e66d;
    const MASK: u64 = (1 << 48) - 1;
    let mut seed = (id as u64 ^ SECRET ^ MULTIPLIER) & MASK;
    let mut password = [0; 16];
    for word in password.as_chunks_mut().0 {
        seed = (seed.wrapping_mul(MULTIPLIER) + 0xb) & MASK;
        *word = ((seed >> 16) as u32).to_le_bytes();
    }
    password
}

#[cfg(test)]
mod tests {
    #[test]
    fn matches_a_password_issued_by_zookeeper() {
        assert_eq!(
            format!(
                "{:032x}",
                u128::from_be_bytes(super::password(0x0100_0020_deb4_0000))
            ),
            "eec179fee39710b67c69cbf4649a5357"
        );
    }
}
