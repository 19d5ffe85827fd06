"""Classical post-processing of a link: from detector clicks to a secret key, over an authenticated channel.

In sifting, Bob reports his clicks, his bases and all bits of the test basis. Alice answers with the clicks whose
bases were equal, their intensities, and her bits of the test basis. The key comes from the key basis, with all
three intensities. A block is discarded if the QBER is over 11% in the test basis, or in the key basis after
correction. Otherwise the length of its key is

    l = s0 + s1 (1 - h(phi)) - leak - 6 log2(21/eps)        eps = 1e-10

where s0 and s1 are the minimum numbers of vacuum and single-photon clicks, and phi is the maximum phase error. All
parities of Cascade, which makes 14 passes over frames of up to 65,536 bits, and the verification's hash count as
leaked. Each party sends two tags per block. Their keys come from a pre-shared secret, and are replaced from the
block's key.
"""
