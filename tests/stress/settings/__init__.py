"""``make settings``: give the source random settings, let another server take over, and compare their answers.

`variables`    draws variables and values from the server's own list
`application`  the statements whose answers are compared
`takeovers`    the test beds, and the ways in which another server becomes the database
`rounds`       the round and its verdict
"""
