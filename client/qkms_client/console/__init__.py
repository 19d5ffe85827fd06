"""The web console of an operator: pages on loopback that show and change the cluster.

It is an ordinary client with the operator's profile, so nothing new listens on the nodes. No page waits for a
node: it is drawn at once, and its parts fill in. Begin with `server`, and then read `frame.live`.

Each line imports only from those below it:

    server                                          runs the pages behind `gate`, which admits one browser
    map/, links, keys/, audit/, cluster             the pages
    access/                                         the page Access, whose table a key's page shows too
    frame/                                          what all pages share
    polling/                                        the nodes' statuses, which are read once for all pages
    drawing                                         colours and texts of links
"""
